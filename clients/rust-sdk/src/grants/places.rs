//! Enforces `max_steps`. A worker lends its step slots (*places*) to its agents in turn, and each `run` frame uses one
//! up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::frames::{Port, ToAgent};

#[derive(Clone)]
pub(crate) struct Places(Arc<Mutex<Pool>>);

#[derive(Default)]
struct Pool {
    /// Negative if steps have taken back the places that they had vacated.
    free: i64,
    accounts: BTreeMap<u64, Account>,
    /// The accounts that want places.
    queue: VecDeque<u64>,
    last_account: u64,
    waiting_since: Option<Instant>,
}

struct Account {
    port: Port,
    wanted: u32,
    held: u32,
}

impl Pool {
    fn lend(&mut self) {
        let mut lent = BTreeMap::<u64, u32>::new();
        while self.free > 0
            && let Some(id) = self.queue.pop_front()
            && let Some(account) = self.accounts.get_mut(&id)
        {
            self.free -= 1;
            account.wanted -= 1;
            account.held += 1;
            *lent.entry(id).or_default() += 1;
            self.queue.extend((account.wanted > 0).then_some(id));
        }
        let since = self.waiting_since.filter(|_| lent.is_empty());
        self.waiting_since = (!self.queue.is_empty()).then(|| since.unwrap_or_else(Instant::now));
        for (id, count) in lent {
            self.accounts[&id].port.write(ToAgent::Reserved { count });
        }
    }

    fn take_back(&mut self, id: u64, count: u32) {
        if let Some(account) = self.accounts.get_mut(&id) {
            let count = count.min(account.held);
            account.held -= count;
            self.free += i64::from(count);
        }
    }
}

impl Places {
    pub(crate) fn new(count: u32) -> Self {
        Places(Arc::new(Mutex::new(Pool { free: count.into(), ..Pool::default() })))
    }

    pub(crate) fn open_loan(&self, port: Port) -> Loan {
        self.change(|pool| {
            pool.last_account += 1;
            pool.accounts.insert(pool.last_account, Account { port, wanted: 0, held: 0 });
            Loan { places: self.clone(), account: pool.last_account }
        })
    }

    /// How long steps have waited without any of them getting a place.
    pub(crate) fn standstill(&self) -> Duration {
        self.change(|pool| pool.waiting_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Pool) -> T) -> T {
        let mut pool = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut pool);
        pool.lend();
        result
    }
}

/// The places that one connection holds, until attempts take them.
pub(crate) struct Loan {
    places: Places,
    account: u64,
}

impl Loan {
    pub(crate) fn reserve(&self, count: u32) {
        self.places.change(|pool| {
            if let Some(account) = pool.accounts.get_mut(&self.account).filter(|_| count > 0) {
                pool.queue.extend((account.wanted == 0).then_some(self.account));
                account.wanted = account.wanted.saturating_add(count);
            }
        });
    }

    pub(crate) fn unreserve(&self, count: u32) {
        self.places.change(|pool| pool.take_back(self.account, count));
    }

    /// The place of a `run` frame.
    pub(crate) fn take(&self) -> Place {
        self.places.change(|pool| {
            pool.take_back(self.account, 1);
            pool.free -= 1;
        });
        Place { places: self.places.clone(), absences: AtomicUsize::new(0) }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.places.change(|pool| {
            pool.take_back(self.account, u32::MAX);
            pool.accounts.remove(&self.account);
            pool.queue.retain(|account| *account != self.account);
        });
    }
}

pub(crate) struct Place {
    places: Places,
    absences: AtomicUsize,
}

impl Place {
    pub(super) fn vacate(&self) -> Absence<'_> {
        self.places.change(|pool| pool.free += i64::from(self.absences.fetch_add(1, Ordering::Relaxed) == 0));
        Absence(self)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.change(|pool| pool.free += 1);
    }
}

/// Ends without waiting for a free place, because the steps that have them may wait for a lock that this one holds.
pub(super) struct Absence<'a>(&'a Place);

impl Drop for Absence<'_> {
    fn drop(&mut self) {
        self.0.places.change(|pool| pool.free -= i64::from(self.0.absences.fetch_sub(1, Ordering::Relaxed) == 1));
    }
}
