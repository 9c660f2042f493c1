//! The URLs, and what a pod provides.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};

use lockkeeper_testkit::KubernetesCluster;
use tempfile::TempDir;

use crate::backend::kubernetes::config::{KubernetesConfig, PodEnvironment};
use crate::{Error, Keeper, Refusal};

/// A pod in `namespace`, and the folder of its service account.
fn pod(host: &str, port: u16, namespace: &str) -> (Option<PodEnvironment>, TempDir) {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("namespace"), namespace).unwrap();
    fs::write(folder.path().join("token"), "of-the-pod\n").unwrap();
    let server = (host.to_owned(), port);
    let account = folder.path().to_owned();
    (Some(PodEnvironment { server, account }), folder)
}

#[test]
async fn only_the_pods_own_server_gets_its_token() {
    let (pod, _folder) = pod("fd00::1", 443, "shop");
    for (url, address, namespace, token) in [
        ("kubernetes://", "[fd00::1]:443", "shop", Some("of-the-pod")),
        ("kubernetes:///other/", "[fd00::1]:443", "other", Some("of-the-pod")),
        (
            "kubernetes://?client-name=a",
            "[fd00::1]:443",
            "shop",
            Some("of-the-pod"),
        ),
        ("kubernetes://:given@", "[fd00::1]:443", "shop", Some("given")),
        ("kubernetes://api/other", "api:443", "other", None),
        (
            "kubernetes://:given@[::1]:6443/other",
            "[::1]:6443",
            "other",
            Some("given"),
        ),
        ("kubernetes+http://127.0.0.1/other", "127.0.0.1:8001", "other", None),
    ] {
        let config = KubernetesConfig::from_url_in(url, pod.clone()).unwrap();
        assert_eq!(&*config.address(), address, "{url}");
        assert_eq!(&*config.namespace, namespace, "{url}");
        assert_eq!(config.current_token().await.unwrap().as_deref(), token, "{url}");
    }
}

/// A missing file stands in for a process that has no free descriptor.
#[test]
async fn the_last_token_is_used_while_its_file_cannot_be_read() {
    let (pod, folder) = pod("10.0.0.1", 443, "shop");
    let file = folder.path().join("token");
    let config = KubernetesConfig::from_url_in("kubernetes://", pod).unwrap();

    fs::remove_file(&file).unwrap();
    assert!(config.current_token().await.is_err(), "no token was read yet");

    for token in ["first-secret", "rotated-secret"] {
        fs::write(&file, token).unwrap();
        assert_eq!(config.current_token().await.unwrap().unwrap(), token);

        fs::remove_file(&file).unwrap();
        assert_eq!(config.current_token().await.unwrap().unwrap(), token);
        assert!(!format!("{config:?}").contains(token));
    }
}

#[test]
fn an_invalid_url_gets_advice_and_is_not_quoted() {
    for (url, advice) in [
        ("kubernetes://", "kubectl proxy"),
        ("kubernetes://", "?context=NAME"),
        ("kubernetes://api/shop?context=hunter2", "its own server"),
        ("kubernetes+http://?context=hunter2", "its own server"),
        ("kubernetes:///shop", "kubectl proxy"),
        ("kubernetes://shop", "a host, but no namespace"),
        ("kubernetes://api/Hunter2", "lower-case"),
        ("kubernetes://api/shop/hunter2", "namespace"),
        ("kubernetes://hunter2@api/shop", ":TOKEN@"),
        ("kubernetes://:a/hunter2@api/shop", "%2F"),
        ("kubernetes://a,b/shop", "one host"),
        ("kubernetes://api/shop?require-auth=true", "no credentials"),
        ("kubernetes+http:///shop", "server address"),
        ("kubernetes+http://:hunter2@127.0.0.1/shop", "never sends a token"),
        ("kubernetes+http://127.0.0.1/shop?tls-ca=hunter2", "with kubernetes://"),
    ] {
        let checked = KubernetesConfig::from_url_in(url, None).and_then(|config| config.check());
        let message = checked.unwrap_err().to_string();
        assert!(message.contains(advice), "{url}, {message}");
        // Without its first letter, this covers "Hunter2" too.
        assert!(!message.contains("unter2"), "{url}, {message}");
    }

    // A pod whose service account is not mounted.
    let (pod, folder) = pod("10.0.0.1", 443, "shop");
    drop(folder);
    let message = KubernetesConfig::from_url_in("kubernetes://", pod).unwrap_err();
    assert!(
        message.to_string().contains("automountServiceAccountToken"),
        "{message}"
    );
}

#[test(stores)]
async fn a_pod_follows_its_rotating_token_over_ipv6() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();

    // Some machines have no IPv6.
    let address = cluster.balancer(Ipv6Addr::LOCALHOST.into());
    let address = address
        .or_else(|_| cluster.balancer(Ipv4Addr::LOCALHOST.into()))
        .unwrap();

    let (pod, folder) = pod(&address.ip().to_string(), address.port(), &namespace);
    fs::copy(cluster.ca_file(), folder.path().join("ca.crt")).unwrap();
    let rotate = |token: &str| fs::write(folder.path().join("token"), token).unwrap();
    rotate(
        &cluster
            .account(&namespace, "app", &["get", "create", "update"], &[])
            .await,
    );

    let config = KubernetesConfig::from_url_in("kubernetes://", pod).unwrap();
    let (keeper, _) = Keeper::builder().build_on_kubernetes(config).unwrap();
    let election = keeper.connected().await.unwrap().election("janitor");
    let leadership = election.campaign().await.unwrap();

    rotate("no-longer-valid");
    match election.leader().await {
        Err(Error::Refused { refusal, detail, .. }) if detail.contains("expired") => {
            assert_eq!(refusal, Refusal::Permission);
        }
        other => panic!("{other:?}"),
    }

    // The keeper reads the token file again, so a new valid token lets it release.
    rotate(&cluster.token_of(&namespace, "app", "get", "").await);
    leadership.unlock().await.unwrap();
}
