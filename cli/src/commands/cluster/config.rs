//! Prints the output of `rekindle node config` and `rekindle agent config`: each setting that the process would run with, and its source.

use anyhow::Result;
use rekindle_console::terminal::output::{Output, tabulate};
use serde::Serialize;

use crate::args::settings::Setting;

pub(crate) fn show(settings: &[Setting], output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Config<'a> {
        settings: &'a [Setting],
    }
    output.value(&Config { settings }, |config| {
        let row =
            |setting: &Setting| vec![setting.key.clone(), setting.values.join(","), setting.from.word().to_owned()];
        tabulate(&["KEY", "VALUE", "FROM"], config.settings.iter().map(row))
    })
}
