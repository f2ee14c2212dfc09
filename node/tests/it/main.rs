//! Integration tests of the node, with a real database, real gRPC and three nodes on loopback.

mod membership;
mod network;
mod services;
mod storage;
mod support;
