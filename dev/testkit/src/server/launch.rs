//! Starts a server process on a free port and waits until it answers.

use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::builder::ServerBuilder;
use super::{BINARY_VARIABLE, RedisServer, Running, ServerVersion, wall_clock};
use crate::environment::isolated_command;
use crate::signal;

/// How many ports to try before giving up.
const PORTS: usize = 10;
/// How often to try the same port again on a restart.
const SAME_PORT: usize = 50;
/// How long a server may take until it answers.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A RAM-backed file system on Linux.
const MEMORY: &str = "/dev/shm";
/// How many bytes must be free there.
const ROOM: u64 = 32 << 20;

/// Why a start failed.
enum Failure {
    /// The port is in use.
    PortTaken,
    Other(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Other(error)
    }
}

impl ServerBuilder {
    /// Whether the server was built with TLS.
    ///
    /// See [`is_available`](crate::skip::is_available) for what happens if not.
    #[must_use]
    pub fn can_speak_tls(&self) -> bool {
        crate::skip::is_available("a Redis server with TLS", supports_tls(&self.binary))
    }

    /// Starts the server and blocks until it answers, usually about 20 ms.
    ///
    /// # Panics
    ///
    /// If it does not start; the message carries the server's log.
    #[must_use]
    #[track_caller]
    pub fn start(self) -> RedisServer {
        match self.try_start() {
            Ok(server) => server,
            Err(error) => panic!("{error}"),
        }
    }

    /// As [`start`](Self::start), for callers that report the failure themselves.
    ///
    /// # Errors
    ///
    /// If the program is missing, rejects its options, or does not answer in time. The message includes its log.
    pub fn try_start(self) -> io::Result<RedisServer> {
        first_start(self)
    }
}

fn first_start(builder: ServerBuilder) -> io::Result<RedisServer> {
    crate::lanes::before_a_server_starts(|| true);
    let version = ServerVersion::of_binary(&builder.binary).map_err(|error| missing(&builder.binary, error))?;

    let folder = tempfile::Builder::new()
        .prefix("lockkeeper-server-")
        .tempdir_in(parent_folder(&builder))?;
    if builder.own_clock {
        wall_clock::prepare(folder.path())?;
    }

    for _ in 0..PORTS {
        let address = (builder.free_address)();
        let tls_address = builder.tls.is_some().then(builder.free_address);
        write_configuration(&builder, version, folder.path(), address, tls_address)?;
        match launch(&builder, folder.path()) {
            Ok(running) => {
                return Ok(RedisServer {
                    builder,
                    version,
                    folder,
                    address,
                    tls_address,
                    running: Mutex::new(Some(running)),
                });
            }
            Err(Failure::PortTaken) => {}
            Err(Failure::Other(error)) => return Err(error),
        }
    }

    Err(io::Error::new(
        ErrorKind::AddrInUse,
        format!("each of {PORTS} free ports was taken before the server had it"),
    ))
}

/// Chooses where a server keeps its files, preferring RAM. A busy disk can stall a server for seconds.
fn parent_folder(builder: &ServerBuilder) -> PathBuf {
    let has_room = || rustix::fs::statvfs(MEMORY).is_ok_and(|memory| memory.f_bavail * memory.f_frsize >= ROOM);
    // The clock library must be executable, and `/dev/shm` is often mounted `noexec`.
    if !builder.own_clock && has_room() {
        PathBuf::from(MEMORY)
    } else {
        std::env::temp_dir()
    }
}

/// Restarts on the same port. Retries, because another process may be using the port briefly.
pub(super) fn start_again(builder: &ServerBuilder, folder: &TempDir) -> io::Result<Running> {
    for _ in 0..SAME_PORT {
        match launch(builder, folder.path()) {
            Ok(running) => return Ok(running),
            Err(Failure::PortTaken) => std::thread::sleep(Duration::from_millis(20)),
            Err(Failure::Other(error)) => return Err(error),
        }
    }
    Err(io::Error::new(
        ErrorKind::AddrInUse,
        "the server's port was taken while the server was down",
    ))
}

fn missing(binary: &Path, error: io::Error) -> io::Error {
    if error.kind() != ErrorKind::NotFound {
        return error;
    }
    io::Error::new(
        ErrorKind::NotFound,
        format!(
            "no server program {}: run .ci/stores to install Redis, \
             or name the program in {BINARY_VARIABLE}",
            binary.display()
        ),
    )
}

pub(super) fn socket_path(folder: &Path) -> PathBuf {
    folder.join("server.sock")
}

fn log_path(folder: &Path) -> PathBuf {
    folder.join("server.log")
}

fn write_configuration(
    builder: &ServerBuilder,
    version: ServerVersion,
    folder: &Path,
    address: SocketAddr,
    tls_address: Option<SocketAddr>,
) -> io::Result<()> {
    let mut text = format!(
        "bind {}\nport {}\nunixsocket \"{}\"\ndir \"{}\"\nlogfile \"{}\"\n\
         daemonize no\nprotected-mode no\nsave \"\"\nappendonly {}\n\
         appendfsync everysec\naof-use-rdb-preamble no\n",
        address.ip(),
        address.port(),
        socket_path(folder).display(),
        folder.display(),
        log_path(folder).display(),
        if builder.append_only { "yes" } else { "no" },
    );

    if version.has_debug_option() {
        text.push_str("enable-debug-command yes\n");
    }
    if let Some(password) = &builder.password {
        text.push_str(&format!("requirepass \"{password}\"\n"));
    }
    if let (Some((identity, authority)), Some(address)) = (&builder.tls, tls_address) {
        text.push_str(&format!(
            "tls-port {}\ntls-cert-file \"{}\"\ntls-key-file \"{}\"\ntls-ca-cert-file \"{}\"\n",
            address.port(),
            identity.certificate().display(),
            identity.key().display(),
            authority.display(),
        ));
    }
    for line in &builder.lines {
        text.push_str(line);
        text.push('\n');
    }

    fs::write(folder.join("server.conf"), text)
}

/// Detects TLS support from which of two options the server rejects. The server never starts.
fn supports_tls(binary: &Path) -> bool {
    isolated_command(binary)
        .args(["--tls-port", "0", "--port", "none"])
        .stdin(Stdio::null())
        .output()
        .is_ok_and(|output| {
            let reported = [output.stdout, output.stderr].concat();
            !String::from_utf8_lossy(&reported).contains("'tls-port")
        })
}

fn launch(builder: &ServerBuilder, folder: &Path) -> Result<Running, Failure> {
    // Remove the old log, which would be misread as this start's failure, and the stale socket.
    for leftover in [log_path(folder), socket_path(folder)] {
        match fs::remove_file(leftover) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
    }

    let mut command = isolated_command(&builder.binary);
    if builder.own_clock {
        wall_clock::wind(&mut command, folder);
    }
    crate::network::give_own_group(&mut command);
    let child = command
        .arg(folder.join("server.conf"))
        .args(&builder.arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| missing(&builder.binary, error))?;

    let mut running = Running::watched(child, folder)?;
    wait_for_answer(&mut running.child, builder.password.as_deref(), folder)?;
    Ok(running)
}

/// Pings over the unix socket, which belongs to this server for certain and opens after the port is bound.
fn wait_for_answer(child: &mut Child, password: Option<&str>, folder: &Path) -> Result<(), Failure> {
    let start = Instant::now();
    while start.elapsed() < START_TIMEOUT {
        if signal::has_ended(child) {
            let log = fs::read_to_string(log_path(folder)).unwrap_or_default();
            if log.contains("Address already in use") {
                return Err(Failure::PortTaken);
            }
            let mut complaint = String::new();
            if let Some(stderr) = child.stderr.take() {
                complaint = io::read_to_string(stderr).unwrap_or_default();
            }
            return Err(io::Error::other(format!("the server did not start:\n{complaint}{log}")).into());
        }

        if answers(&socket_path(folder), password) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(2));
    }

    let log = fs::read_to_string(log_path(folder)).unwrap_or_default();
    Err(io::Error::new(
        ErrorKind::TimedOut,
        format!("no answer from the server in {START_TIMEOUT:?}:\n{log}"),
    )
    .into())
}

fn answers(socket: &Path, password: Option<&str>) -> bool {
    let ask = || -> io::Result<String> {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        let mut lines = BufReader::new(&stream).lines();
        let mut next = || lines.next().unwrap_or_else(|| Err(ErrorKind::UnexpectedEof.into()));

        if let Some(password) = password {
            let request = format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{password}\r\n", password.len());
            (&stream).write_all(request.as_bytes())?;
            next()?;
        }
        (&stream).write_all(b"PING\r\n")?;
        next()
    };

    // A permission error also proves that the server is up.
    ask().is_ok_and(|line| {
        ["+PONG", "-NOAUTH", "-NOPERM"]
            .iter()
            .any(|ready| line.starts_with(ready))
    })
}
