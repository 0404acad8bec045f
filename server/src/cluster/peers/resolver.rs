//! Resolves the host names of peers without blocking the shard.
//!
//! A name is looked up for each dial, because it may appear late or move to another address. The
//! dial does not wait if it has the previous addresses. Concurrent requests for one name share a
//! lookup, so a name whose lookups hang occupies only one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::rc::Rc;

use ringbolt_io::local::{Promise, receipt};
use ringbolt_io::{Io, error_text, mailbox};

use super::limits::{
    ADDRESSES_MAX, FIRST_LOOKUP_WAIT_MAX, LOOKUP_WAIT_MAX, LOOKUPS_MAX, NAMES_MAX,
};

/// The addresses of a name with their zones and port 0, or the reason why there are none.
type Lookup = Result<Vec<SocketAddr>, String>;

/// The lookups of one shard.
pub struct Resolver {
    /// The callers that wait for each running lookup, by host name.
    waiting: Rc<RefCell<BTreeMap<String, Vec<Promise<Lookup>>>>>,
    /// The latest result for each host name.
    results: Rc<RefCell<BTreeMap<String, Lookup>>>,
    look_up: fn(&str) -> Lookup,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver { waiting: Rc::default(), results: Rc::default(), look_up }
    }
}

impl Resolver {
    /// Looks `host` up anew, and waits for that unless its addresses are known.
    pub async fn refresh(&self, io: &Io, host: &str) {
        let was_found = self.results.borrow().get(host).map(Result::is_ok);
        let time_max = match was_found {
            Some(true) => return drop(self.start(io, host)),
            Some(false) => LOOKUP_WAIT_MAX,
            None => FIRST_LOOKUP_WAIT_MAX,
        };
        io.timeout(time_max, self.resolve(io, host)).await;
    }

    /// Completes only if the running lookup of `host` finds an address that the previous lookup did
    /// not have. Otherwise it stays pending for ever.
    pub async fn moved(&self, io: &Io, host: &str) {
        let known = self.results.borrow().get(host).cloned().and_then(Result::ok);
        let known = known.filter(|_| self.waiting.borrow().contains_key(host));
        if let Some(known) = known
            && self.resolve(io, host).await.iter().flatten().any(|it| !known.contains(it))
        {
            return;
        }
        std::future::pending().await
    }

    /// Returns the addresses of `host`, which may be an IP address. Dropping the future is safe.
    pub async fn latest(&self, io: &Io, host: &str) -> Lookup {
        let known = self.results.borrow().get(host).cloned();
        match known {
            Some(lookup) => lookup,
            None => self.resolve(io, host).await,
        }
    }

    async fn resolve(&self, io: &Io, host: &str) -> Lookup {
        if let Ok(address) = host.parse() {
            return Ok(vec![SocketAddr::new(address, 0)]);
        }
        self.start(io, host)?;
        let (promise, lookup) = receipt();
        {
            let mut waiting = self.waiting.borrow_mut();
            let callers = waiting.entry(host.to_owned()).or_default();
            callers.retain(Promise::is_awaited);
            callers.push(promise);
        }
        lookup.await.unwrap_or_else(|| Err("the lookup was cancelled".to_owned()))
    }

    /// Unless a lookup runs, starts a thread for it, and a task that passes on its result.
    fn start(&self, io: &Io, host: &str) -> Result<(), String> {
        if self.waiting.borrow().contains_key(host) {
            return Ok(());
        }
        if self.waiting.borrow().len() >= LOOKUPS_MAX {
            return Err(format!("{LOOKUPS_MAX} other lookups have not finished"));
        }
        let (sender, result) = mailbox::mailbox(io, 1);
        let (name, look_up) = (host.to_owned(), self.look_up);
        ringbolt_io::threads::spawn("resolver", move || {
            let _shard_may_be_gone = sender.try_send(look_up(&name));
        })
        .map_err(|error| format!("cannot start a thread: {}", error_text(&error)))?;
        let (waiting, results) = (self.waiting.clone(), self.results.clone());
        let host = host.to_owned();
        waiting.borrow_mut().insert(host.clone(), Vec::new());
        io.spawn("resolver", async move {
            let lookup = result.receive().await;
            let callers = waiting.borrow_mut().remove(&host);
            let Some(lookup) = lookup else { return };
            for caller in callers.into_iter().flatten() {
                caller.fulfil(lookup.clone());
            }
            let mut results = results.borrow_mut();
            if results.len() >= NAMES_MAX {
                results.clear();
            }
            results.insert(host, lookup);
        });
        Ok(())
    }
}

/// Blocks in `getaddrinfo(3)`, which also finds the interface of an address with a zone.
fn look_up(host: &str) -> Lookup {
    let addresses = (host, 0).to_socket_addrs().map_err(|error| error.to_string())?;
    Ok(addresses.take(ADDRESSES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};
    use std::sync::{Mutex, OnceLock};

    use ringbolt_io::{Engine, Executor, make_driver};

    use super::*;

    static ANSWERS: OnceLock<Mutex<Receiver<Lookup>>> = OnceLock::new();

    /// While a lookup hangs, callers get the previous result. When it ends, its result is kept for
    /// the next caller, even if it is a failure.
    #[test]
    fn the_previous_result_serves_while_a_lookup_hangs() {
        let (name_server, answers) = channel();
        ANSWERS.set(Mutex::new(answers)).unwrap();
        let look_up = |_: &str| ANSWERS.get().unwrap().lock().unwrap().recv().unwrap();
        let resolver = Resolver { look_up, ..Resolver::default() };
        let executor = Executor::new(make_driver(Engine::Epoll, 1).expect("epoll").0);
        let io = executor.io();
        executor.run(async move {
            let at = |last| Ok(vec![SocketAddr::from(([192, 0, 2, last], 0))]);
            let results = [at(1), at(2), Err("no such host".to_owned()), at(3)];
            name_server.send(at(1)).unwrap();
            resolver.refresh(&io, "m1").await;
            for pair in results.windows(2) {
                resolver.refresh(&io, "m1").await;
                assert_eq!(resolver.latest(&io, "m1").await, pair[0]);
                name_server.send(pair[1].clone()).unwrap();
                if pair.iter().all(Result::is_ok) {
                    resolver.moved(&io, "m1").await;
                }
                while !resolver.waiting.borrow().is_empty() {
                    io.sleep(LOOKUP_WAIT_MAX / 10).await;
                }
                assert_eq!(resolver.latest(&io, "m1").await, pair[1]);
            }
        });
    }
}
