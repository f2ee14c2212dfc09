use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;
use serde::{Deserialize, Serialize};

use super::read;
use crate::values::payload::Payload;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Number(u32);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Empty,
    Units((), Unit),
    Integers(u8, Number, u64, i64),
    Fields { flag: bool, text: Option<String>, digest: [u8; 20] },
    Bytes(Payload),
    List(Vec<Value>),
    Map(BTreeMap<(u16, char), Value>),
}

fn values() -> impl Strategy<Value = Value> {
    let leaves = prop_oneof![
        Just(Value::Empty),
        Just(Value::Units((), Unit)),
        (any::<(u8, u32, u64, i64)>(), 0..64).prop_map(|((byte, number, unsigned, signed), shift)| {
            Value::Integers(byte, Number(number), unsigned >> shift, signed >> shift)
        }),
        any::<(bool, Option<String>, [u8; 20])>().prop_map(|(flag, text, digest)| Value::Fields { flag, text, digest }),
        (0..300usize).prop_map(|length| Value::Bytes(Payload::json("1".repeat(length)))),
    ];
    leaves.prop_recursive(3, 40, 20, |inner| {
        let list = vec(inner.clone(), 0..20).prop_map(Value::List);
        prop_oneof![list, btree_map(any::<(u16, char)>(), inner, 0..20).prop_map(Value::Map)]
    })
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    crate::encoding::named::write(&[], value).expect("any value has bytes")
}

proptest! {
    #[test]
    fn a_value_is_read_back_unless_it_is_truncated(value in values(), cut: Index) {
        let bytes = encoded(&value);
        prop_assert_eq!(read(&bytes), Ok(value));
        prop_assert!(read::<Value>(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn an_unknown_field_is_skipped(added in values()) {
        #[derive(Deserialize)]
        struct Earlier {
            known: Value,
        }
        let later = BTreeMap::from([("added", added), ("known", Value::Empty)]);
        prop_assert_eq!(read::<Earlier>(&encoded(&later)).map(|earlier| earlier.known), Ok(Value::Empty));
    }
}

#[test]
fn a_value_that_does_not_fit_its_type_is_an_error() {
    assert!(read::<u8>(&encoded(&256)).is_err());
    assert!(read::<u64>(&encoded(&-1)).is_err());
    assert!(read::<(u8, u8)>(&encoded(&(1, 2, 3))).is_err());
    assert!(read::<(Value, Vec<u8>)>(&encoded(&("List", [0; 0], [0; 0]))).is_err());
    assert!(read::<Vec<u8>>(b"\xdd\xff\xff\xff\xff").is_err());
}

#[test]
fn deep_nesting_is_an_error() {
    let error = read::<Value>(&b"\x81\xa4List\x91".repeat(100_000)).expect_err("too deep");
    assert!(error.to_string().contains("nested too deeply"));
}
