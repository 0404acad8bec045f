//! Runs the check of an accepted peer's address without blocking other handshakes.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;

use ringbolt_io::local::receipt;
use ringbolt_io::{Io, MonoTime, error_text, mailbox};
use rustls::pki_types::CertificateDer;

use super::limits::{ADMISSION_TIME_MAX, ADMISSIONS_MAX, LOOKUPS_MAX};
use crate::net::tls::{AddressCheck, DnsCheck, Tls};

/// An address, and the certificate that came from it.
type Caller = (IpAddr, Option<CertificateDer<'static>>);

/// The name lookups of one handshake thread.
#[derive(Default)]
pub(super) struct Lookups {
    running: Cell<usize>,
    /// The addresses and certificates that lookups have confirmed, and when. A lookup may take
    /// longer than the peer waits, and then its next attempt finds the result here.
    admitted: RefCell<Vec<(Caller, MonoTime)>>,
}

impl Lookups {
    /// Checks that `chain` names `address`. Dropping the future does not stop a lookup.
    pub(super) async fn check(
        self: &Rc<Self>,
        io: &Io,
        tls: &Tls,
        chain: &[CertificateDer<'static>],
        address: IpAddr,
    ) -> Result<(), String> {
        match tls.peer_address_check(chain, address) {
            AddressCheck::Accepted => Ok(()),
            AddressCheck::Rejected(cause) => Err(cause),
            AddressCheck::NeedsDns(check) => {
                let caller = (address, chain.first().cloned());
                if self.is_admitted(&caller, io.now()) {
                    return Ok(());
                }
                self.look_up(io, check, caller).await
            }
        }
    }

    fn is_admitted(&self, caller: &Caller, now: MonoTime) -> bool {
        let mut admitted = self.admitted.borrow_mut();
        admitted.retain(|(_, since)| now.since(*since) < ADMISSION_TIME_MAX);
        admitted.iter().any(|(known, _)| known == caller)
    }

    async fn look_up(
        self: &Rc<Self>,
        io: &Io,
        check: DnsCheck,
        caller: Caller,
    ) -> Result<(), String> {
        if self.running.get() >= LOOKUPS_MAX {
            return Err(format!(
                "{LOOKUPS_MAX} lookups of peers' names have not finished; check the name servers"
            ));
        }
        let (sender, results) = mailbox::mailbox(io, 1);
        ringbolt_io::threads::spawn("resolver", move || drop(sender.try_send(check.run())))
            .map_err(|error| format!("cannot start a thread: {}", error_text(&error)))?;
        self.running.set(self.running.get() + 1);
        let (promise, outcome) = receipt();
        let (lookups, task_io) = (self.clone(), io.clone());
        io.spawn("resolver", async move {
            let result = results.receive().await;
            lookups.running.set(lookups.running.get() - 1);
            let Some(result) = result else { return };
            let mut admitted = lookups.admitted.borrow_mut();
            if result.is_ok() && admitted.len() < ADMISSIONS_MAX {
                admitted.push((caller, task_io.now()));
            }
            promise.fulfil(result);
        });
        outcome.await.unwrap_or_else(|| Err("the lookup of the peer's name failed".to_owned()))
    }
}
