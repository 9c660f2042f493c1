//! Real Kubernetes API servers on an etcd of their own, without nodes or containers.
//!
//! `.ci/stores --kubernetes` installs `kube-apiserver` and `kubectl`. The test kit itself talks to a server through
//! `kubectl proxy`, as an administrator.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::OnceCell;

use crate::programs::stores_folder;
use crate::relay::RUNTIME;
use crate::server::Running;
use crate::skip::is_available;
use crate::{Certificates, Ensemble, Identity, Store, free_address, signal, wait_until};

/// How long a server may take to start, or to apply a new permission.
const READY_TIMEOUT: Duration = Duration::from_secs(100);

/// How long a server may take to reply to the test kit.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// One or more API servers of one cluster, numbered from zero. Dropping it kills them and removes their files.
#[derive(Debug)]
pub struct KubernetesCluster {
    servers: Vec<ApiServer>,
    etcd: Ensemble,
    certificates: Certificates,
    folder: TempDir,
}

#[derive(Debug)]
struct ApiServer {
    address: SocketAddr,
    proxy_address: SocketAddr,
    process: Mutex<Option<Running>>,
    proxy: Mutex<Option<Running>>,
}

impl KubernetesCluster {
    /// The token of an administrator.
    pub const ADMIN_TOKEN: &str = "admin-canary";

    /// Whether the programs are installed. See [`is_available`] for what happens if not.
    #[must_use]
    pub fn is_available() -> bool {
        let has = |name| stores_folder().join(name).exists();
        let what = "kube-apiserver (.ci/stores --kubernetes)";
        is_available(what, has("kube-apiserver") && has("kubectl")) && Store::Etcd.is_available()
    }

    /// The single server that all tests of this process share. Use a [namespace](Self::fresh_namespace) of your own.
    pub async fn shared() -> &'static Self {
        static SHARED: OnceCell<KubernetesCluster> = OnceCell::const_new();
        SHARED.get_or_init(|| Self::start(1)).await
    }

    /// Starts this many API servers, and waits until each is ready.
    pub async fn start(servers: usize) -> Self {
        crate::lanes::before_a_server_starts(Self::is_available);

        let server = |_| ApiServer {
            address: free_address(),
            proxy_address: free_address(),
            process: Mutex::default(),
            proxy: Mutex::default(),
        };
        let cluster = Self {
            servers: (0..servers).map(server).collect(),
            etcd: Ensemble::start(Store::Etcd, 1).await,
            certificates: Certificates::new(&["127.0.0.1", "::1"]),
            folder: TempDir::with_prefix("lockkeeper-kubernetes-").expect("a temporary folder"),
        };

        let tokens = format!("{},admin,admin,system:masters\n", Self::ADMIN_TOKEN);
        fs::write(cluster.folder.path().join("tokens.csv"), tokens).expect("the folder is writable");

        for (index, server) in cluster.servers.iter().enumerate() {
            let mut proxy = cluster.kubectl_for(index);
            proxy.args(["proxy", &format!("--port={}", server.proxy_address.port())]);
            *server.proxy.lock().expect("no panic") = Some(cluster.spawn(proxy, &format!("proxy-{index}.log")));
            cluster.restart(index).await;
        }
        cluster
    }

    /// Kills a server (`SIGKILL`).
    pub fn kill(&self, index: usize) {
        *self.servers[index].process.lock().expect("no panic") = None;
    }

    /// Kills a server if it runs, starts it, and waits until it is ready.
    pub async fn restart(&self, index: usize) {
        self.kill(index);

        let server = &self.servers[index];
        let identity = &self.certificates.server;
        let mut command = Command::new(stores_folder().join("kube-apiserver"));
        command.args([
            &format!("--etcd-servers=http://{}", self.etcd.address(0)),
            &format!("--secure-port={}", server.address.port()),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
        ]);
        for (flag, file) in [
            ("--client-ca-file", self.ca_file()),
            ("--tls-cert-file", identity.certificate()),
            ("--tls-private-key-file", identity.key()),
            ("--service-account-key-file", identity.certificate()),
            ("--service-account-signing-key-file", identity.key()),
        ] {
            command.arg(flag).arg(file);
        }

        let log = format!("server-{index}.log");
        let running = self.spawn(command, &log);
        wait_until("the API server", READY_TIMEOUT, async || {
            let log = || fs::read_to_string(self.folder.path().join(&log)).unwrap_or_default();
            assert!(!signal::has_ended(&running.child), "the API server exited:\n{}", log());
            // Each failed check makes the starting server log its whole state.
            crate::real_time::sleep(Duration::from_millis(100)).await;
            matches!(self.request_to(index, "GET", "/readyz", &Value::Null), Ok((200, _)))
        })
        .await;

        *server.process.lock().expect("no panic") = Some(running);
    }

    fn spawn(&self, mut command: Command, log: &str) -> Running {
        let log = File::create(self.folder.path().join(log)).expect("the folder is writable");
        command.current_dir(self.folder.path()).stdin(Stdio::null());
        let child = command.stdout(Stdio::null()).stderr(log).spawn();
        Running::watched(child.expect("the program starts"), self.folder.path()).expect("a watchdog")
    }

    /// The etcd behind the servers.
    #[must_use]
    pub fn etcd(&self) -> &Ensemble {
        &self.etcd
    }

    /// The address of the first server.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.servers[0].address
    }

    /// The address of a `kubectl proxy` for the first server, which acts as an administrator.
    #[must_use]
    pub fn proxy_address(&self) -> SocketAddr {
        self.servers[0].proxy_address
    }

    /// The file with the authority that has issued the servers' certificate.
    #[must_use]
    pub fn ca_file(&self) -> &Path {
        self.certificates.authority.file()
    }

    /// Issues a client certificate of an administrator.
    #[must_use]
    pub fn admin_identity(&self) -> Identity {
        self.certificates.authority.issue_in_organization("system:masters")
    }

    /// The URL of a namespace, for an administrator.
    #[must_use]
    pub fn url(&self, namespace: &str) -> String {
        self.url_of(self.address(), namespace, Self::ADMIN_TOKEN)
    }

    /// The URL of a namespace, with any token, at the address of a server or a relay.
    #[must_use]
    pub fn url_of(&self, address: SocketAddr, namespace: &str, token: &str) -> String {
        let authority = self.certificates.authority.parameter();
        format!("kubernetes://:{token}@{address}/{namespace}?{authority}")
    }

    /// Starts a load balancer on a loopback address. It gives each connection to the next server that accepts it.
    ///
    /// # Errors
    ///
    /// If this machine lacks the address.
    pub fn balancer(&self, ip: IpAddr) -> io::Result<SocketAddr> {
        let address = SocketAddr::new(ip, free_address().port());
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;

        let mut servers: Vec<_> = self.servers.iter().map(|server| server.address).collect();
        RUNTIME.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).expect("a runtime with sockets");
            while let Ok((mut client, _)) = listener.accept().await {
                servers.rotate_left(1);
                if let Ok(mut server) = tokio::net::TcpStream::connect(&*servers).await {
                    let _ = client.set_nodelay(true);
                    let _ = server.set_nodelay(true);
                    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
                }
            }
        });

        Ok(address)
    }

    /// A `kubectl` command for an administrator.
    #[must_use]
    pub fn kubectl(&self) -> Command {
        self.kubectl_for(0)
    }

    /// A `kubectl` command that has neither a server nor a login.
    #[must_use]
    pub fn bare_kubectl(&self) -> Command {
        let mut command = Command::new(stores_folder().join("kubectl"));
        // The developer's own configuration must not be used.
        command.env("KUBECONFIG", "").env("HOME", self.folder.path());
        command
    }

    fn kubectl_for(&self, index: usize) -> Command {
        let mut command = self.bare_kubectl();
        command.arg(format!("--server=https://{}", self.servers[index].address));
        command.arg(format!("--token={}", Self::ADMIN_TOKEN));
        command.arg(format!("--certificate-authority={}", self.ca_file().display()));
        command
    }

    /// Sends a request as an administrator, and returns the reply. A `PATCH` is a JSON merge patch.
    ///
    /// # Panics
    ///
    /// If it does not succeed.
    #[expect(clippy::must_use_candidate, reason = "most callers need only the effect")]
    pub fn request(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, reply) = self.request_to(0, method, path, body).expect("the server replies");
        assert!(status < 300, "{method} {path}: {reply}");
        reply
    }

    fn request_to(&self, index: usize, method: &str, path: &str, body: &Value) -> io::Result<(u16, Value)> {
        let mut stream = TcpStream::connect(self.servers[index].proxy_address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;

        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let headers = format!("Content-Type: application/{format}\r\nContent-Length: {}", body.len());
        let request = format!("{method} {path} HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes())?;

        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        let (head, body) = reply.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        Ok((status.unwrap_or(0), serde_json::from_str(body).unwrap_or_default()))
    }

    /// Like [`request`](Self::request), for one Lease.
    #[expect(clippy::must_use_candidate, reason = "most callers need only the effect")]
    pub fn request_lease(&self, method: &str, namespace: &str, name: &str, body: &Value) -> Value {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{name}");
        self.request(method, &path, body)
    }

    /// Reads an existing Lease.
    #[must_use]
    pub fn lease(&self, namespace: &str, name: &str) -> Value {
        self.request_lease("GET", namespace, name, &Value::Null)
    }

    /// Creates a namespace that no other caller gets.
    #[must_use]
    pub fn fresh_namespace(&self) -> String {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        self.request("POST", "/api/v1/namespaces", &json!({ "metadata": { "name": name } }));
        name
    }

    /// Creates a service account with these verbs on the Leases `names`, or on all if that is empty. Returns its token.
    pub async fn account(&self, namespace: &str, account: &str, verbs: &[&str], names: &[&str]) -> String {
        let metadata = json!({ "name": account });
        let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        self.request("POST", &accounts, &json!({ "metadata": metadata }));

        let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}");
        let rule = json!({
            "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": verbs, "resourceNames": names,
        });
        let role = json!({ "metadata": metadata, "rules": [rule] });
        self.request("POST", &format!("{rbac}/roles"), &role);

        let binding = json!({
            "metadata": metadata,
            "roleRef": { "kind": "Role", "name": account },
            "subjects": [{ "kind": "ServiceAccount", "name": account }],
        });
        self.request("POST", &format!("{rbac}/rolebindings"), &binding);

        self.token_of(namespace, account, verbs[0], names.first().unwrap_or(&""))
            .await
    }

    /// Returns a new token of a service account, once the server lets that account use `verb` on the Lease `name`.
    pub async fn token_of(&self, namespace: &str, account: &str, verb: &str, name: &str) -> String {
        let review = json!({ "spec": {
            "user": format!("system:serviceaccount:{namespace}:{account}"),
            "resourceAttributes": {
                "namespace": namespace, "group": "coordination.k8s.io", "resource": "leases", "verb": verb, "name": name,
            },
        }});
        let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let is_allowed = async || self.request("POST", reviews, &review)["status"]["allowed"] == true;
        wait_until("the permission", READY_TIMEOUT, is_allowed).await;

        let tokens = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let issued = self.request("POST", &tokens, &json!({ "spec": {} }));
        issued["status"]["token"].as_str().expect("a token").to_owned()
    }
}
