//! The settings with which installers start etcd are accepted, with only the expected warnings.

use super::{expect_run, load_args, load_file, load_with};
use crate::config::initial_cluster::InitialCluster;
use crate::config::notice::Level;
use crate::config::{Config, Outcome, validate};

/// Runs the checks of a first start, and expects one warning with each of the texts `expected`.
fn start(outcome: Outcome, expected: &[&str]) -> Config {
    let (config, notices) = expect_run(outcome);
    assert_eq!(validate::start(&config), Ok(()));
    let members = InitialCluster::parse(&config.cluster.initial_cluster).unwrap();
    assert_eq!(members.check(&config, &|_| None), Ok(()));
    let warnings = notices.iter().filter(|notice| notice.level == Level::Warn);
    let warnings: Vec<String> = warnings.map(|warning| format!("{warning:?}")).collect();
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    for text in expected {
        assert!(warnings.iter().any(|warning| warning.contains(text)), "{text}: {warnings:#?}");
    }
    config
}

/// kubeadm's static pod for etcd 3.6 and later, on a joining control plane node.
#[test]
fn kubeadm() {
    let line = "etcd --advertise-client-urls=https://10.0.0.2:2379 --cert-file=/pki/server.crt \
        --client-cert-auth=true --data-dir=/var/lib/etcd --feature-gates=InitialCorruptCheck=true \
        --initial-advertise-peer-urls=https://10.0.0.2:2380 \
        --initial-cluster=cp1=https://10.0.0.1:2380,cp2=https://10.0.0.2:2380 \
        --initial-cluster-state=existing --key-file=/pki/server.key \
        --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.2:2379 \
        --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.2:2380 \
        --name=cp2 --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true \
        --peer-key-file=/pki/peer.key --peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 \
        --trusted-ca-file=/pki/ca.crt --watch-progress-notify-interval=5s";
    let outcome = load_args(&line.split(' ').collect::<Vec<_>>());
    let security = start(outcome, &["--feature-gates"]).security;
    assert!(security.client.client_cert_auth && security.peer.client_cert_auth);
}

/// k3s and RKE2 write a file, with nested TLS keys and some keys of etcd 3.5.
#[test]
fn k3s() {
    let file = "
name: node-1a2b
data-dir: /var/lib/rancher/k3s/server/db/etcd
advertise-client-urls: https://10.0.0.1:2379
listen-client-urls: https://127.0.0.1:2379,https://10.0.0.1:2379
listen-client-http-urls: https://127.0.0.1:2382
listen-metrics-urls: http://127.0.0.1:2381
listen-peer-urls: https://127.0.0.1:2380,https://10.0.0.1:2380
initial-advertise-peer-urls: https://10.0.0.1:2380
initial-cluster: node-1a2b=https://10.0.0.1:2380
initial-cluster-state: new
client-transport-security: {cert-file: s.crt, key-file: s.key, client-cert-auth: true,
  trusted-ca-file: server-ca.crt}
peer-transport-security: {cert-file: p.crt, key-file: p.key, client-cert-auth: true,
  trusted-ca-file: peer-ca.crt}
heartbeat-interval: 500
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
logger: zap
log-outputs:
- stderr
snapshot-count: 10000
socket-options: {reuse-address: true, reuse-port: true}
";
    let successors = ["gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"];
    let config = start(load_file(file), &successors);
    assert_eq!(config.watch_progress_notify_interval.as_secs(), 5);
    assert_eq!(config.security.peer.trusted_ca_file, Some("peer-ca.crt".into()));
}

/// Bitnami's chart and image set variables: empty ones, their own, and a list with a final comma.
#[test]
fn bitnami() {
    let variables = [
        ("ETCD_NAME", "e-0"),
        ("ETCD_DATA_DIR", "/bitnami/etcd/data"),
        ("ETCD_LOG_LEVEL", "info"),
        ("ETCD_LISTEN_CLIENT_URLS", "https://0.0.0.0:2379"),
        ("ETCD_ADVERTISE_CLIENT_URLS", "https://e-0.e-headless:2379,https://e:2379"),
        ("ETCD_LISTEN_PEER_URLS", "https://0.0.0.0:2380"),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "https://e-0.e-headless:2380"),
        (
            "ETCD_INITIAL_CLUSTER",
            "e-0=https://e-0.e-headless:2380,e-1=https://e-1.e-headless:2380,",
        ),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster-k8s"),
        ("ETCD_INITIAL_CLUSTER_STATE", ""),
        ("ETCD_AUTH_TOKEN", "jwt,priv-key=/certs/jwt-token.pem,sign-method=RS256,ttl=10m"),
        ("ETCD_AUTO_TLS", "true"),
        ("ETCD_PEER_AUTO_TLS", "true"),
        ("ETCD_CERT_FILE", ""),
        ("ETCD_CLIENT_CERT_AUTH", "false"),
        ("ETCD_ON_K8S", "yes"),
        ("ETCD_ROOT_PASSWORD", "secret"),
        ("ETCDCTL_API", "3"),
    ];
    let warnings = ["ETCD_ON_K8S=yes", "ETCD_ROOT_PASSWORD=<hidden>"];
    assert!(start(load_with(&["etcd"], &variables, Err("")), &warnings).security.peer.auto_tls);
}

#[test]
fn the_package() {
    start(load_file(include_str!("../../../packaging/ringbolt.yaml")), &[]);
}
