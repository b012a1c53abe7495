//! Reads `host_memory`: a size, or a share of the host's memory.

use std::fmt;

use serde::de::{self, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer};
use weft_types::ByteSize;

/// All memory of this host, whatever a control group allows.
pub(crate) fn total() -> ByteSize {
    let host = rustix::system::sysinfo();
    ByteSize::from_bytes(host.totalram.saturating_mul(u64::from(host.mem_unit.max(1))))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ByteSize, D::Error> {
    from.deserialize_any(Forms)
}

fn parse(text: &str, total: ByteSize) -> Result<ByteSize, String> {
    let Some(number) = text.trim().strip_suffix('%') else { return text.parse().map_err(|error| format!("{error}")) };
    match number.trim().replace(',', ".").parse::<f64>() {
        Ok(percent) if percent > 0.0 && percent < 100.0 => {
            Ok(ByteSize::from_mib(((total.bytes() >> 20) as f64 * percent / 100.0) as u64))
        }
        _ => Err(format!(
            "'{text}' is no share of the host's memory: expected more than 0% and less than 100%, such as 50%"
        )),
    }
}

struct Forms;

impl Visitor<'_> for Forms {
    type Value = ByteSize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a size, such as \"64GiB\", or a whole number of bytes, or a share of the host, such as \"50%\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<ByteSize, E> {
        parse(text, total()).map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, bytes: u64) -> Result<ByteSize, E> {
        ByteSize::deserialize(bytes.into_deserializer())
    }

    fn visit_i64<E: de::Error>(self, bytes: i64) -> Result<ByteSize, E> {
        ByteSize::deserialize(bytes.into_deserializer())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_read_as_people_type_them() {
        let read = |text| parse(text, ByteSize::from_mib(1000)).map(|size| size.bytes() >> 20);
        assert_eq!(["50%", " 50 % ", "12.5%", "12,5 %", "1GiB"].map(read), [500, 500, 125, 125, 1024].map(Ok));
        for text in ["0%", "100%", "-5%", "%", "nan%", "half%"] {
            assert!(read(text).unwrap_err().contains("such as 50%"), "{text}");
        }
    }
}
