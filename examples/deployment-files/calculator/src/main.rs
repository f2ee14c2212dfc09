//! The calculator's worker: plays whichever role of `calculator.scr` it is started as.
//!
//! The modules `calculator_…` are generated from the protocol, so a worker that violates the protocol does not compile.

mod arithmetic;
#[rustfmt::skip]
mod calculator_a;
#[rustfmt::skip]
mod calculator_c;
#[rustfmt::skip]
mod calculator_k;
mod client;
mod constants;
mod expression;

use rekindle_worker::typed::{Connection, Failure};

fn main() -> Result<(), Failure> {
    let connection = Connection::from_stdio()?;
    match connection.role() {
        "C" => calculator_c::play(client::Client, connection),
        "A" => calculator_a::play(arithmetic::Arithmetic::default(), connection),
        "K" => calculator_k::play(constants::Constants, connection),
        other => Err(format!("the calculator has no role {other}").into()),
    }
}
