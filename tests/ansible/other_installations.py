"""Go's etcd as other tools install it, each as one member on localhost."""

from dataclasses import dataclass

ETCD = "/opt/real-etcd/3.5/etcd"


@dataclass(frozen=True)
class Installation:
    start: str
    stop: str
    # The page for a move to retcd.
    page: str


KUBESPRAY = f"""install {ETCD} /usr/local/bin
    echo ETCD_DATA_DIR=/var/lib/etcd >/etc/etcd.env
    printf '%s\\n' '[Service]' EnvironmentFile=/etc/etcd.env ExecStart=/usr/local/bin/etcd >/etc/systemd/system/etcd.service
    systemctl start etcd"""
# A transient unit stands in for the kubelet.
KUBEADM = f"""install -D /dev/null /etc/kubernetes/manifests/etcd.yaml
    systemd-run --unit pod {ETCD} --data-dir=/var/lib/etcd"""
# The maintainer scripts would create the user.
DEBIAN = """dpkg --install /packages/etcd-{server,client}.deb
    useradd --system etcd
    install -d -o etcd /var/lib/etcd
    systemctl daemon-reload
    systemctl start etcd"""
BY_HAND = f"systemd-run --unit shell --working-directory /root {ETCD}"

INSTALLATIONS = [
    Installation(KUBESPRAY, "systemctl stop etcd", "start/kubespray.md"),
    Installation(KUBEADM, "systemctl stop pod", "start/kubeadm.md"),
    Installation(DEBIAN, "systemctl stop etcd", "tasks/move-from-etcd.md"),
    Installation(BY_HAND, "systemctl stop shell", "tasks/move-from-etcd.md"),
]
