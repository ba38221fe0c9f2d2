//! Keys and values in the shape of Kubernetes objects: nine Pods for each Secret.
//!
//! The Pods of a Deployment share their specification, and each has its own IDs. A Secret is random, so it cannot be compressed.

use proto::etcdserverpb::PutRequest;
use testkit::random::Random;

const DEPLOYMENTS: u64 = 5000;
const NAMESPACES: u64 = 200;

/// Returns the request that stores the object with this number. Values have about 2.5 KB.
pub(crate) fn put(number: u64) -> PutRequest {
    let mut own = Random::new(DEPLOYMENTS + number);
    let deployment = own.number() % DEPLOYMENTS;
    let name = format!("team-{}/service-{deployment}-{number:x}", deployment % NAMESPACES);
    let (resource, value) = match number % 10 {
        0 => ("secrets", (0..300).flat_map(|_| own.number().to_le_bytes()).collect()),
        _ => ("pods", pod(&name, &mut Random::new(deployment), &mut own).into_bytes()),
    };
    PutRequest {
        key: format!("/registry/{resource}/{name}").into(),
        value: value.into(),
        ..Default::default()
    }
}

fn pod(name: &str, shared: &mut Random, own: &mut Random) -> String {
    let hex = |random: &mut Random, words| {
        (0..words).map(|_| format!("{:016x}", random.number())).collect::<String>()
    };
    let mut text = format!(
        r#"{{"kind":"Pod","metadata":{{"name":"{name}","uid":"{}","ownerReferences":[{{"kind":"ReplicaSet","uid":"{}"}}]}},"nodeName":"node-{}","#,
        hex(own, 2),
        hex(shared, 2),
        own.number() % 5000,
    );
    for container in ["app", "sidecar"] {
        text += &format!(
            r#""{container}":{{"image":"registry.example/{container}@sha256:{}","containerID":"containerd://{}","imagePullPolicy":"IfNotPresent","#,
            hex(shared, 4),
            hex(own, 4),
        );
        for _ in 0..8 {
            let (variable, value) = (shared.number() % 1000, hex(shared, 1));
            text += &format!(
                r#""SETTING_{variable}":{{"value":"{value}","f:name":{{}},"f:value":{{}}}},"#
            );
        }
        text += r#""mountPath":"/var/run/secrets/kubernetes.io/serviceaccount"},"#;
    }
    for condition in
        ["PodScheduled", "Initialized", "PodReadyToStartContainers", "ContainersReady", "Ready"]
    {
        let time = 1_790_000_000 + own.number() % 10_000_000;
        text += &format!(
            r#""{condition}":{{"status":"True","lastProbeTime":null,"lastTransitionTime":{time}}},"#
        );
    }
    text + r#""phase":"Running"}"#
}
