"""The real Kubernetes API server and a real browser, as clients of the production cluster."""

import json
import re

from admin import Admin, require
from manual import ROOT, pages, retry, write


def kubernetes(admin: Admin) -> None:
    path = "docs/tasks/connect-kubernetes.md"
    admin.reader.follow(pages.load(path))
    flags = " ".join(re.findall(r"(?m)^--etcd-.*", (ROOT / path).read_text()))
    admin.run(f"""mkdir -p /etc/kubernetes/pki; cp -r pki/clients/kube-apiserver /etc/kubernetes/pki/retcd
        cd /etc/kubernetes; openssl genrsa -out account.key; echo secret,admin,1,system:masters >tokens
        systemd-run --unit api --working-directory . kube-apiserver {flags} --etcd-compaction-interval=2s --cert-dir=. \\
            --bind-address=127.0.0.1 --advertise-address=10.4.7.120 --token-auth-file=tokens --service-account-issuer=https://test \\
            --service-account-key-file=account.key --service-account-signing-key-file=account.key""")
    curl = "curl -fsSk -H 'Authorization: Bearer secret' -H 'Content-Type: application/json' https://127.0.0.1:6443"
    retry(lambda: admin.run(f"{curl}/readyz"))
    admin.run(f"""{curl}/api/v1/namespaces -d '{{"metadata": {{"name": "shop"}}}}'""")
    admin.etcdctl("ls /registry/namespaces/ | grep shop")
    retry(lambda: admin.etcdctl("get compact_rev_key --rev=2 2>&1 | grep compacted"))
    admin.run("! journalctl --unit api | grep -i 'permission denied'")


def browser(admin: Admin) -> None:
    """Chromium shows a full database as one problem, and the printed commands repair it in the manual's shell."""
    path = "docs/tasks/open-status-page.md"
    admin.set_vars(retcd_settings={"quota-backend-bytes": 3_000_000, "auto-defrag": False, "auto-disalarm": False})
    admin.reader.follow(pages.parse(path, (ROOT / path).read_text().replace('echo "$PASSWORD"', 'echo "$PASSWORD" >/run/password')))
    admin.run("""mkdir -p ~/.pki/nssdb; store=sql:$HOME/.pki/nssdb; certutil -N -d $store --empty-password
        pk12util -d $store -i ~/etcd.p12 -w /run/password; certutil -A -d $store -n etcd -t C,, -i ~/etcd-ca.pem""")
    # This stands for the click that chooses the certificate.
    policy = {"AutoSelectCertificateForUrls": [json.dumps({"pattern": "*", "filter": {}})]}
    write(admin.network["admin"].root / "etc/chromium/policies/managed/test.json", json.dumps(policy))
    admin.run(". ~/etcdctl.env; while head -c 200000 /dev/zero | tr '\\0' x | etcdctl put filler; do :; done")

    def show(expected: str) -> str:
        flags = "--headless --no-sandbox --disable-dev-shm-usage --no-proxy-server --virtual-time-budget=3000 --dump-dom"
        page = admin.run(f"chromium {flags} https://10.4.7.121:2379/retcd/ui/")
        require(expected in page, f"the page lacks {expected!r}:\n{page}")
        return page

    findings = retry(lambda: show("NOSPACE")).split("<article")[1:]
    (full,) = [finding.partition("</article>")[0] for finding in findings if "quota" in finding.partition("</article>")[0]]
    for command in re.findall(r"<code[^>]*>(.*?)</code>", full):
        admin.run(f". ~/etcdctl.env; {command.replace('&amp;', '&')}")
    admin.etcdctl("put key value")
