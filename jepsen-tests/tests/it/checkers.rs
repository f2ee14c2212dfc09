//! Every checker must reject bad histories.

mod apps;
mod attached;
mod linearizable;
mod live;
mod order;
mod overlap;
mod replicas;
mod sessions;
mod settling;
mod upgrades;
mod verdict;
