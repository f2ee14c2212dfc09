//! Allocates the agent's counted resources, including its GPUs, to worker processes.
//!
//! The leader assigns no more than was declared, but it counts a session as gone before the session's processes have exited. So a
//! process holds its resources here from its start to its exit, and the next one waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rekindle_model::revision::resources::Resources;
use tokio::sync::{Semaphore, SemaphorePermit};

const GPU: &str = "gpu";
const VISIBLE_DEVICES: &str = "CUDA_VISIBLE_DEVICES";

pub(crate) struct Inventory {
    /// `None`: every request is granted, and no GPU is assigned.
    pub(crate) declared: Option<Resources>,
    available: BTreeMap<String, Semaphore>,
    /// The agent's own `CUDA_VISIBLE_DEVICES`, as a batch system sets it. Without it, GPUs are named by their numbers.
    visible: Option<Vec<String>>,
    busy_gpus: Mutex<BTreeSet<usize>>,
}

/// The resources that one process holds. Dropping it frees them.
pub(crate) struct Held<'a> {
    inventory: &'a Inventory,
    gpus: Vec<usize>,
    _permits: Vec<SemaphorePermit<'a>>,
}

impl Inventory {
    pub(crate) fn new(declared: Option<Resources>) -> Result<Self, String> {
        Inventory::with_devices(declared, std::env::var(VISIBLE_DEVICES).ok().as_deref())
    }

    fn with_devices(declared: Option<Resources>, devices: Option<&str>) -> Result<Self, String> {
        let names =
            |list: &str| list.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect();
        let visible: Option<Vec<String>> = devices.map(names);
        let gpus = declared.as_ref().and_then(|declared| declared.get(GPU)).map_or(0, |count| *count as usize);
        if let Some(visible) = visible.as_ref().map(Vec::len).filter(|visible| *visible < gpus) {
            return Err(format!(
                "--resource {GPU}={gpus} exceeds the {visible} devices in {VISIBLE_DEVICES}\nhint: declare fewer, or unset the variable"
            ));
        }
        let available = declared.iter().flatten().map(|(name, count)| (name.clone(), Semaphore::new(*count as usize)));
        Ok(Inventory { available: available.collect(), declared, visible, busy_gpus: Mutex::default() })
    }

    fn busy_gpus(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.busy_gpus.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the resources are free. Fails if the agent does not have so many.
    pub(crate) async fn take(&self, request: &Resources) -> Result<Held<'_>, String> {
        let Some(declared) = &self.declared else {
            return Ok(Held { inventory: self, gpus: Vec::new(), _permits: Vec::new() });
        };
        let mut permits = Vec::new();
        // Every process acquires resources in name order, which prevents deadlock.
        for (name, count) in request {
            let available = self.available.get(name).filter(|_| declared.get(name) >= Some(count));
            let available = available.ok_or_else(|| format!("this agent has not declared {name}={count}"))?;
            permits.push(available.acquire_many(*count).await.map_err(|error| error.to_string())?);
        }
        let (mut busy, wanted) = (self.busy_gpus(), request.get(GPU).map_or(0, |count| *count as usize));
        let gpus: Vec<usize> = (0..busy.len() + wanted).filter(|gpu| !busy.contains(gpu)).take(wanted).collect();
        busy.extend(&gpus);
        Ok(Held { inventory: self, gpus, _permits: permits })
    }
}

impl Held<'_> {
    /// On an agent with GPUs, a process sees those that it holds and no others.
    pub(super) fn variable(&self) -> Option<(String, String)> {
        let Inventory { available, visible, .. } = self.inventory;
        let name = |gpu: &usize| visible.as_ref().map_or_else(|| gpu.to_string(), |visible| visible[*gpu].clone());
        let names: Vec<String> = self.gpus.iter().map(name).collect();
        available.contains_key(GPU).then(|| (VISIBLE_DEVICES.to_owned(), names.join(",")))
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        // The permits are dropped after this, so whichever process gets them finds the devices free.
        self.inventory.busy_gpus().retain(|gpu| !self.gpus.contains(gpu));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn gpus(count: u32) -> Resources {
        [(GPU.to_owned(), count)].into()
    }

    #[test]
    fn a_gpu_has_one_holder_and_keeps_its_configured_name() {
        let inventory = Inventory::with_devices(Some(gpus(3)), Some("4, 6,GPU-a")).expect("enough devices");
        let take = |request: Resources| inventory.take(&request).now_or_never();
        let devices = |held: &Held<'_>| held.variable().map(|(_, devices)| devices);
        let [first, second, none] =
            [gpus(1), gpus(1), Resources::new()].map(|it| take(it).expect("free").expect("declared"));
        assert_eq!([&first, &second, &none].map(devices), ["4", "6", ""].map(|it| Some(it.to_owned())));
        assert!(take(gpus(2)).is_none(), "it waits");
        drop(first);
        assert_eq!(devices(&take(gpus(2)).expect("free").expect("declared")).as_deref(), Some("4,GPU-a"));
        assert!(take(gpus(4)).expect("no wait").is_err());
        assert!(Inventory::with_devices(Some(gpus(3)), Some("0,1")).is_err());
    }
}
