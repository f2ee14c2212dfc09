//! Workers that use generated code. The modules are the generator's golden files, so this also checks that they compile.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rekindle_worker::Error;
use rekindle_worker::typed::{Connection, Failure, Mode};
use serde_json::{Value, json};

use crate::{lines, written};

#[rustfmt::skip]
#[path = "../../../../protocol/testdata/codegen/class_prime_type.rs"]
mod class_prime_type;
#[rustfmt::skip]
#[path = "../../../../protocol/testdata/codegen/parts_a.rs"]
mod parts_a;
#[rustfmt::skip]
#[path = "../../../../protocol/testdata/codegen/shop_customer.rs"]
mod shop_customer;
#[rustfmt::skip]
#[path = "../../../../protocol/testdata/codegen/shop_seller.rs"]
mod shop_seller;

/// Captures a worker's output, for inspection after it has ended.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("nobody panicked").write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn start(mode: Mode, state: &str, checkpoint: &Value) -> Value {
    json!({
        "type": "start", "session": "s-1", "role": "X", "incarnation": 1, "position": 0, "base": 0, "state": state,
        "next": [], "roles": [], "mode": mode.to_string(), "checkpoint": checkpoint
    })
}

fn message(from: &str, label: &str, payload: &Value) -> Value {
    json!({ "type": "message", "from": from, "label": label, "payload": payload })
}

fn send(to: &str, label: &str, payload: &Value) -> Value {
    json!({ "type": "send", "to": to, "label": label, "payload": payload })
}

/// Runs a role with these input lines. Returns its result and the lines that it wrote.
fn play(input: &[Value], role: impl FnOnce(Connection) -> Result<(), Failure>) -> (Result<(), Failure>, Vec<Value>) {
    let output = Output::default();
    let input = io::Cursor::new(lines(input).into_bytes());
    let result = Connection::new(input, output.clone()).map_err(Failure::from).and_then(role);
    let bytes = output.0.lock().expect("nobody panicked").clone();
    (result, written(&bytes))
}

/// Orders three items, and pays for those that were in stock.
#[derive(Default)]
struct Customer {
    /// The number of items ordered, and the amount due.
    spent: (u32, f64),
}

impl shop_customer::Role for Customer {
    type Saved = (u32, f64);

    fn saved(&mut self) -> &mut (u32, f64) {
        &mut self.spent
    }

    fn send_order_or_pay(&mut self, at: shop_customer::SendOrderOrPay) -> Result<shop_customer::State, Failure> {
        use shop_customer::PriceOrSoldOut;
        if self.spent.0 == 3 {
            let (_, end) = at.send_pay(self.spent.1, &"account 7")?.receive()?;
            return Ok(end.into());
        }
        self.spent.0 += 1;
        match at.send_order(f64::from(self.spent.0))?.receive()? {
            PriceOrSoldOut::Price(amount, at) => {
                self.spent.1 += amount;
                Ok(at.into())
            }
            PriceOrSoldOut::SoldOut(at) => Ok(at.into()),
        }
    }
}

#[test]
fn a_role_is_played_from_border_to_border() {
    let border = |save: bool| json!({ "type": "border", "number": 1, "save": save });
    let input = [
        start(Mode::Checkpoint, "1|4", &json!([1, 3.0])),
        border(true),
        message("Seller", "price", &json!(6)),
        border(false),
        message("Seller", "sold_out", &Value::Null),
        border(true),
        message("Seller", "sent", &json!({ "Berlin": ["lamp"] })),
    ];
    let (result, written) = play(&input, |at| shop_customer::play(Customer::default(), at));
    result.expect("it ends");
    let ask = [json!({ "type": "border" })];
    let save = |data| json!({ "type": "checkpoint", "data": data });
    let receive = json!({ "type": "receive" });
    let expected = [
        &ask[..],
        &[save(json!([1, 3.0])), send("Seller", "order", &json!(2.0)), receive.clone()],
        &ask,
        &[send("Seller", "order", &json!(3.0)), receive.clone()],
        &ask,
        &[save(json!([3, 9.0])), send("Seller", "pay", &json!([9.0, "account 7"])), receive],
    ];
    assert_eq!(written, expected.concat());
}

#[test]
fn outdated_generated_code_is_reported() {
    let fails = |mode, state| {
        let (result, written) =
            play(&[start(mode, state, &Value::Null)], |at| shop_customer::play(Customer::default(), at));
        assert!(written.is_empty());
        result.expect_err("it does not fit").to_string()
    };
    assert!(fails(Mode::Checkpoint, "17").contains("does not define the state `17`"));
    let text = fails(Mode::Stateless, "1|4");
    assert!(text.contains("recovery mode `checkpoint`, but the role runs in mode `stateless`"), "{text}");
    let input = [start(Mode::Restart, "1|4", &Value::Null), message("Seller", "weather", &Value::Null)];
    let (result, _) = play(&input, |at| shop_customer::play(Customer::default(), at));
    let error = result.expect_err("there is no weather").downcast::<Error>().expect("ours");
    assert!(matches!(*error, Error::Outdated { ref why } if why.contains("`Seller?weather`")), "{error}");
}

#[test]
fn a_role_that_is_done_has_nothing_to_do() {
    let (result, written) =
        play(&[start(Mode::Checkpoint, "end", &Value::Null)], |at| shop_customer::play(Customer::default(), at));
    result.expect("it ends");
    assert!(written.is_empty());
}

#[test]
fn a_typed_worker_supports_steps_timers_and_outputs() {
    let known = |key: &str, result: Value| json!({ "type": "step", "key": key, "state": "done", "result": result });
    let answers =
        [known("charge", json!(1)), known("mail", json!(2)), known("rate", json!(3)), known("pause", json!(0.5))];
    let input = [&[start(Mode::Checkpoint, "end", &Value::Null)], &answers[..]].concat();
    let (result, written) = play(&input, |mut at| {
        let known = [
            at.step("charge", |_| Ok::<u32, Error>(0))?,
            at.idempotent_step("mail", || Ok::<u32, Error>(0))?,
            at.input("rate", || Ok::<u32, Error>(0))?,
        ];
        at.sleep("pause", Duration::from_hours(1))?;
        at.output(&known)?;
        at.publish(&known)?;
        at.alive()?;
        Ok(())
    });
    result.expect("it ends");
    let data = json!([1, 2, 3]);
    let last = [
        json!({ "type": "output", "data": data }),
        json!({ "type": "publish", "data": data }),
        json!({ "type": "alive" }),
    ];
    assert!(written.ends_with(&last), "{written:?}");
}
