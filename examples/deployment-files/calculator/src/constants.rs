//! Role K: computes constants.
//!
//! The role is stateless: its protocol state determines its next action, so there is a handler for each state.

use rekindle_worker::typed::Failure;

use crate::calculator_k::{ReceiveConstants, Role, SendE, SendPhi, SendPi, State};

pub(crate) struct Constants;

impl Role for Constants {
    fn receive_constants(&mut self, at: ReceiveConstants) -> Result<State, Failure> {
        Ok(at.receive()?.into())
    }

    fn send_pi(&mut self, at: SendPi) -> Result<State, Failure> {
        Ok(at.send_pi(pi())?.into())
    }

    fn send_e(&mut self, at: SendE) -> Result<State, Failure> {
        Ok(at.send_e(e())?.into())
    }

    fn send_phi(&mut self, at: SendPhi) -> Result<State, Failure> {
        Ok(at.send_phi(phi())?.into())
    }
}

/// By Machin's formula.
fn pi() -> f64 {
    4.0 * (4.0 * arctangent_of_reciprocal(5.0) - arctangent_of_reciprocal(239.0))
}

/// 1/x - 1/3x³ + 1/5x⁵ - …, until nothing changes any more.
fn arctangent_of_reciprocal(x: f64) -> f64 {
    let mut power = 1.0 / x;
    series((0..).map(|n| {
        let term = power / f64::from(2 * n + 1);
        power /= -x * x;
        term
    }))
}

/// 1 + 1/1 + 1/2 + 1/6 + …
fn e() -> f64 {
    let mut term = 1.0;
    series((1..).map(|n| {
        let current = term;
        term /= f64::from(n);
        current
    }))
}

/// The golden ratio, by Newton's method for x² = x + 1.
fn phi() -> f64 {
    let mut x = 2.0_f64;
    loop {
        let better = (x * x + 1.0) / (2.0 * x - 1.0);
        if better >= x {
            return x;
        }
        x = better;
    }
}

/// The sum of decreasing terms. Adding the smallest first keeps the rounding error small.
fn series(terms: impl Iterator<Item = f64>) -> f64 {
    let terms: Vec<f64> = terms.take_while(|term: &f64| term.abs() > f64::EPSILON / 16.0).collect();
    terms.into_iter().rev().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_constants_are_right() {
        use std::f64::consts::{E, PI};
        for (computed, known) in [(pi(), PI), (e(), E), (phi(), 5.0_f64.sqrt().midpoint(1.0))] {
            assert!((computed - known).abs() <= 4.0 * f64::EPSILON, "{computed} instead of {known}");
        }
    }
}
