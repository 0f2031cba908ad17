//! Orders the numbers of metadata and filters by their values.
//!
//! An integer is exact, however many digits it has, and also with a fraction of zeros such as `.00`. A number with an exponent or
//! another fraction is rounded to an `f64`, as the program that wrote it has done.

use std::cmp::Ordering;

/// Every integer below this is an `f64`.
const EXACT_BELOW: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// A number. Equal values are equal however they are written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Number {
    /// The nearest `f64`, as an integer with the same order.
    rounded: i64,
    rest: Rest,
}

/// Orders the numbers that have the same nearest `f64`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rest {
    /// An integer of more than 64 bits that is less than the `f64`.
    Below(Box<Digits>),
    /// The difference from the `f64`, which needs no allocation.
    Near(i16),
    /// An integer of more than 64 bits that is greater than the `f64`.
    Above(Box<Digits>),
}

/// A decimal integer. The fields of a negative one are negated, which reverses their order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Digits {
    count: isize,
    values: Box<[i8]>,
}

impl Number {
    /// Parses the text of a JSON number.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // Adding zero turns -0 into 0.
        let float = text.parse::<f64>().ok()? + 0.0;
        let may_be_rounded = float.abs() >= EXACT_BELOW && float.is_finite();
        let integer = if may_be_rounded { integer_in(text) } else { None };
        let rest = integer.map_or(Rest::Near(0), |integer| Rest::of(integer, float));
        let bits = float.to_bits().cast_signed();
        Some(Self { rounded: if bits < 0 { bits ^ i64::MAX } else { bits }, rest })
    }

    /// Returns the memory that it has allocated.
    pub(crate) fn heap_bytes(&self) -> usize {
        match &self.rest {
            Rest::Below(digits) | Rest::Above(digits) => size_of::<Digits>() + digits.values.len(),
            Rest::Near(_) => 0,
        }
    }
}

impl Rest {
    /// `float` is the nearest one to `integer`, and is itself an integer.
    fn of(integer: &str, float: f64) -> Self {
        if let Some(value) = within_64_bits(integer) {
            // Floats of that size are at most 2,048 apart.
            return Self::Near((value - float as i128) as i16);
        }
        let digits = Box::new(Digits::of(integer));
        match (*digits).cmp(&Digits::of(&format!("{float:.0}"))) {
            Ordering::Less => Self::Below(digits),
            Ordering::Equal => Self::Near(0),
            Ordering::Greater => Self::Above(digits),
        }
    }
}

impl Digits {
    /// `integer` has no leading zeros.
    fn of(integer: &str) -> Self {
        let sign: i8 = if integer.starts_with('-') { -1 } else { 1 };
        let digits = integer.bytes().filter(u8::is_ascii_digit);
        let values: Box<[i8]> = digits.map(|digit| sign * (digit - b'0').cast_signed()).collect();
        Self { count: isize::from(sign) * values.len().cast_signed(), values }
    }
}

/// Whether a JSON value is an integer of more than 64 bits.
pub(super) fn is_long_integer(json: &str) -> bool {
    integer_in(json).is_some_and(|integer| within_64_bits(integer).is_none())
}

/// Returns the sign and the digits of a JSON value that is written as an integer.
fn integer_in(json: &str) -> Option<&str> {
    let (integer, fraction) = json.split_once('.').unwrap_or((json, ""));
    let is_integer = integer.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    (is_integer && fraction.bytes().all(|byte| byte == b'0')).then_some(integer)
}

fn within_64_bits(integer: &str) -> Option<i128> {
    integer.parse::<i128>().ok().filter(|value| u64::try_from(value.unsigned_abs()).is_ok())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn number(text: &str) -> Number {
        Number::parse(text).unwrap()
    }

    #[test]
    fn long_integer_differs_from_its_neighbours() {
        let nines = "9".repeat(300);
        let power = format!("1{}", "0".repeat(300));
        let ascending = [
            "9007199254740992",
            "9007199254740993.00",
            "18446744073709551615",
            "18446744073709551616",
            "18446744073709551617",
            "99999999999999999999",
            "1e20",
            "100000000000000000001",
            &nines,
            &power,
        ];
        for pair in ascending.windows(2) {
            assert!(number(pair[0]) < number(pair[1]), "{pair:?}");
            assert!(number(&format!("-{}", pair[0])) > number(&format!("-{}", pair[1])), "{pair:?}");
        }
        assert_eq!(number("100000000000000000000"), number("1e20"));
        assert_eq!(number("89012601234567890121"), number("89012601234567890121.0"));
    }

    proptest! {
        #[test]
        fn integers_have_their_own_order(value: i128, shift in 0_u32..80, step in -3_000_i128..3_000) {
            let value = value >> shift;
            let other = value.saturating_add(step);
            prop_assert_eq!(number(&value.to_string()).cmp(&number(&other.to_string())), value.cmp(&other));
        }
    }
}
