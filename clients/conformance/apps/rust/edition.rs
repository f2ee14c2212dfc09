//! Gives a conformance app the edition under test.

use rekindle_sdk::App;

pub(crate) trait Tested {
    fn tested_edition(self) -> Self;
}

impl Tested for App {
    fn tested_edition(self) -> Self {
        match std::env::var("TEST_EDITION") {
            Ok(number) if !number.is_empty() => {
                self.edition(number.parse().unwrap_or_default()).environment("TEST_EDITION", &number)
            }
            _ => self.edition(3),
        }
    }
}
