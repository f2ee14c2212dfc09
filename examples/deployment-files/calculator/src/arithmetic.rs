//! Role A: computes one operation at a time.

use anyhow::ensure;
use rekindle_worker::typed::Failure;

use crate::calculator_a::{AddOrOther, ReceiveAddOrOther, Role, State};

#[derive(Default)]
pub(crate) struct Arithmetic {
    /// Only for the log.
    answers: u64,
}

impl Role for Arithmetic {
    type Saved = u64;

    fn saved(&mut self) -> &mut u64 {
        &mut self.answers
    }

    fn receive_add_or_other(&mut self, at: ReceiveAddOrOther) -> Result<State, Failure> {
        let at = match at.receive()? {
            AddOrOther::Add((a, b), at) => at.send_value(finite(a + b)?)?,
            AddOrOther::Sub((a, b), at) => at.send_value(finite(a - b)?)?,
            AddOrOther::Mul((a, b), at) => at.send_value(finite(a * b)?)?,
            AddOrOther::Div((_, 0.0), at) => at.send_undefined()?,
            AddOrOther::Div((a, b), at) => at.send_value(finite(a / b)?)?,
            AddOrOther::Bye(mut at) => {
                at.connection().log(&format!("gave {} answers", self.answers))?;
                return Ok(at.send_bye()?.into());
            }
        };
        self.answers += 1;
        Ok(at.into())
    }
}

/// JSON has no infinity.
fn finite(value: f64) -> anyhow::Result<f64> {
    ensure!(value.is_finite(), "a result is too large");
    Ok(value)
}
