//! Connects to peer URLs over TCP and Unix sockets, with or without TLS.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use ringbolt_engine::peer::{Dialer, LocalFuture, Transport};
use ringbolt_io::local::until_cancelled;
use ringbolt_io::{Address, Io, Stream};

use super::limits::{CONNECT_ATTEMPT_DELAY, CONNECT_REPEAT_INTERVAL};
use super::resolver::Resolver;
use crate::config::url::{BindAddress, Url};
use crate::net::handshake::Handshakes;

/// The dialer of one shard. `ringbolt_io` sets TCP_NODELAY and keepalive on its TCP sockets.
pub struct SocketDialer {
    io: Io,
    resolver: Resolver,
    handshakes: Arc<Handshakes>,
}

impl SocketDialer {
    /// A dialer whose connections live on the shard of `io`.
    pub fn new(io: &Io, handshakes: Arc<Handshakes>) -> SocketDialer {
        SocketDialer { io: io.clone(), resolver: Resolver::default(), handshakes }
    }

    /// Connects to `url`. If its host name resolves to a new address meanwhile, the attempt starts
    /// over, because the old address may never answer.
    async fn connect(&self, url: &Url) -> io::Result<Stream> {
        let connect = async |address: &Address| self.io.connect(address).await;
        let attempt = async || connect_any(&self.io, &self.addresses(url).await?, connect).await;
        if let BindAddress::Tcp(host, _) = url.bind_address()
            && let Some(outcome) =
                until_cancelled(self.resolver.moved(&self.io, &host), attempt()).await
        {
            return outcome;
        }
        attempt().await
    }

    async fn addresses(&self, url: &Url) -> io::Result<Vec<Address>> {
        match url.bind_address() {
            BindAddress::Unix(path) => Ok(vec![Address::Unix(path)]),
            BindAddress::Abstract(name) => Ok(vec![Address::Abstract(name.into_bytes())]),
            BindAddress::Tcp(host, port) => {
                let port = port.parse().map_err(|_| invalid(format!("{url}: invalid port")))?;
                let found = self.resolver.latest(&self.io, &host).await;
                let found = found.map_err(|cause| {
                    io::Error::other(format!(
                        "lookup {host}: {cause}; check the name with: getent hosts {host}"
                    ))
                })?;
                let with_port = |mut address: SocketAddr| {
                    address.set_port(port);
                    Address::Tcp(address)
                };
                Ok(found.into_iter().map(with_port).collect())
            }
        }
    }
}

impl Dialer for SocketDialer {
    fn look_up<'a>(&'a self, url: &'a str) -> LocalFuture<'a, ()> {
        Box::pin(async move {
            if let Ok(BindAddress::Tcp(host, _)) = Url::parse(url).map(|url| url.bind_address()) {
                self.resolver.refresh(&self.io, &host).await;
            }
        })
    }

    fn dial<'a>(&'a self, url: &'a str) -> LocalFuture<'a, io::Result<Rc<dyn Transport>>> {
        Box::pin(async move {
            let url = Url::parse(url).map_err(invalid)?;
            let stream = self.connect(&url).await?;
            let transport: Rc<dyn Transport> = match url.is_tls() {
                true => Rc::new(self.handshakes.dial(stream, &url).await?),
                false => Rc::new(stream),
            };
            Ok(transport)
        })
    }
}

fn invalid(cause: String) -> io::Error {
    let next = "correct the peer URL with: etcdctl member update ID --peer-urls=URL";
    io::Error::new(ErrorKind::InvalidInput, format!("{cause}; {next}"))
}

/// Connects to the first address that accepts. One that stays silent delays the next only briefly.
///
/// While all are silent, it also connects anew. The kernel repeats a lost SYN only after a second,
/// and a member that has come back without its data does not wait that long for its peers.
async fn connect_any(
    io: &Io,
    addresses: &[Address],
    connect: impl AsyncFn(&Address) -> io::Result<Stream>,
) -> io::Result<Stream> {
    let Some((last, others)) = addresses.split_last() else {
        return Err(io::Error::other("the host has no address"));
    };
    let mut attempts: Vec<LocalFuture<'_, io::Result<Stream>>> = Vec::new();
    for address in others {
        attempts.push(Box::pin(connect(address)));
        let outcome = io.timeout(CONNECT_ATTEMPT_DELAY, first_success(&mut attempts)).await;
        if let Some(Ok(stream)) = outcome {
            return Ok(stream);
        }
    }
    attempts.push(Box::pin(connect(last)));
    loop {
        if let Some(outcome) =
            io.timeout(CONNECT_REPEAT_INTERVAL, first_success(&mut attempts)).await
        {
            return outcome;
        }
        // The oldest attempts stay, because a distant peer may need longer than the interval.
        attempts.truncate(addresses.len());
        for address in addresses {
            attempts.push(Box::pin(connect(address)));
        }
    }
}

/// Waits until an attempt succeeds or all have failed, and removes those that have ended.
async fn first_success(
    attempts: &mut Vec<LocalFuture<'_, io::Result<Stream>>>,
) -> io::Result<Stream> {
    assert!(!attempts.is_empty(), "there is nothing to wait for");
    poll_fn(|context| {
        for index in (0..attempts.len()).rev() {
            if let Poll::Ready(outcome) = attempts[index].as_mut().poll(context) {
                drop(attempts.remove(index));
                if outcome.is_ok() || attempts.is_empty() {
                    return Poll::Ready(outcome);
                }
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use ringbolt_io::net::ListenOptions;
    use ringbolt_io::{Engine, Executor, make_driver};

    use super::*;
    use crate::config::tests::{expect_run, load_args};
    use crate::net::tls::Tls;
    use crate::process::reload::Reloader;

    fn dialer(io: &Io) -> SocketDialer {
        let (config, _) = expect_run(load_args(&["etcd"]));
        let tls = Tls::load(&config, &Reloader::new()).unwrap();
        SocketDialer::new(io, Handshakes::start(&config, &tls, || ()).unwrap())
    }

    fn run<F: Future<Output = ()> + 'static>(test: impl FnOnce(Io) -> F) {
        let executor = Executor::new(make_driver(Engine::Epoll, 1).expect("epoll").0);
        executor.run(test(executor.io()));
    }

    /// A host name is resolved, and an address that refuses does not hide the next one.
    #[test]
    fn names_are_resolved_and_every_address_is_tried() {
        run(|io| async move {
            let any = Address::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            let listener = io.listen(&any, &ListenOptions::default()).expect("a free port");
            let Address::Tcp(bound) = listener.address() else { panic!("a TCP listener") };
            let url = format!("http://localhost:{}", bound.port());
            assert!(dialer(&io).dial(&url).await.is_ok());

            let closed = Address::Abstract(format!("ringbolt-closed-{bound}").into_bytes());
            let both = [closed, listener.address().clone()];
            let connect = async |address: &Address| io.connect(address).await;
            assert!(connect_any(&io, &both, connect).await.is_ok());
            let refused =
                connect_any(&io, &both[..1], connect).await.err().map(|error| error.kind());
            assert_eq!(refused, Some(ErrorKind::ConnectionRefused));
        });
    }

    #[test]
    fn an_attempt_that_stays_silent_is_repeated() {
        run(|io| async move {
            let any = Address::Tcp(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
            let listener = io.listen(&any, &ListenOptions::default()).expect("a free port");
            let is_lost = std::cell::Cell::new(true);
            let connect = async |address: &Address| match is_lost.replace(false) {
                true => std::future::pending().await,
                false => io.connect(address).await,
            };
            let addresses = [listener.address().clone()];
            let connected = connect_any(&io, &addresses, connect);
            assert!(matches!(
                io.timeout(CONNECT_REPEAT_INTERVAL * 20, connected).await,
                Some(Ok(_))
            ));
        });
    }

    /// URLs map to the right addresses: etcd's `unix://name:port` is a file of that name, and an
    /// IPv6 address keeps its zone. The error for an invalid URL says how to fix it.
    #[test]
    fn urls_map_to_addresses() {
        run(|io| async move {
            let (dialer, parse) = (dialer(&io), |url| Url::parse(url).unwrap());
            let file = dialer.addresses(&parse("unix://m1:2380")).await.unwrap();
            assert_eq!(file, [Address::Unix("m1:2380".into())]);
            let name = dialer.addresses(&parse("unixs://@m1")).await.unwrap();
            assert_eq!(name, [Address::Abstract(b"m1".to_vec())]);
            // The loopback interface has the index 1.
            for url in ["http://[fe80::5%25lo]:2380", "http://[fe80::5%251]:2380"] {
                let zoned = Address::Tcp("[fe80::5%1]:2380".parse().unwrap());
                assert_eq!(dialer.addresses(&parse(url)).await.unwrap(), [zoned]);
            }
            for url in ["ftp://127.0.0.1:2380", "http://127.0.0.1:70000"] {
                let error = dialer.dial(url).await.err().unwrap().to_string();
                assert!(error.contains("etcdctl member update"), "{error}");
            }
        });
    }
}
