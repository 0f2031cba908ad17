//! Converts instants to the form that the Python client sends in filters, such as `2024-05-01T12:00:00.000000Z`.
//!
//! That form is in UTC and has a fixed width, so its byte order is the order in time. An instant without a zone counts as UTC.

use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, Timelike};

/// A smaller number, which is within about three years of 1970, more likely counts seconds.
const MIN_MILLIS: f64 = 1e11;
/// Few zones are further behind UTC than Pacific time, and few periods end before 09:00.
const MAX_ZONE_HOURS: u32 = 8;
/// Dates as spreadsheets display them. `%B` also accepts an abbreviation.
const NAMED_MONTHS: [&str; 3] = ["%d %B %Y", "%d-%B-%Y", "%B %d, %Y"];

/// Whether the text starts like a date in some common spelling, such as `01/03/2024` or `1 Mar 2024`.
pub(in crate::files) fn resembles_date(text: &str) -> bool {
    let first_word = text.split_once(' ').map_or(text, |(word, _)| word);
    let digits_in = |part: &str| if part.bytes().all(|byte| byte.is_ascii_digit()) { part.len() } else { 0 };
    match first_word.splitn(4, ['/', '.', '-']).map(digits_in).collect::<Vec<_>>()[..] {
        [1 | 2, 1 | 2, 4] | [4, 1 | 2, 1 | 2] | [2, 2, 2] => true,
        [1 | 2, 1 | 2, 2] => first_word.contains('/'),
        _ => NAMED_MONTHS.iter().any(|format| NaiveDate::parse_and_remainder(text, format).is_ok()),
    }
}

/// Parses exactly `YYYY-MM-DD`.
pub(super) fn parse_date(text: &str) -> Option<NaiveDate> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text.as_bytes() else { return None };
    NaiveDate::from_ymd_opt(digits(&text[..4])?.cast_signed(), digits(&text[5..7])?, digits(&text[8..])?)
}

/// Parses a date, with an optional time and zone, as ISO 8601 and SQL write them.
pub(super) fn parse(text: &str) -> Option<String> {
    parse_unless_period(text, |_, _| true)
}

/// Parses a cell whose column is declared to have instants. So `03:00-05:00` has a zone: only a later end makes a period.
pub(super) fn parse_declared(text: &str) -> Option<String> {
    let is_period = |start: NaiveTime, end: &str| {
        NaiveTime::parse_from_str(end, "-%H:%M").is_ok_and(|end| start < end && end.hour() > MAX_ZONE_HOURS)
    };
    parse_unless_period(text, is_period).or_else(|| parse_millis(text))
}

/// Returns a timestamp inside an array or an object that is not in the stored form.
pub(in crate::files) fn find_unconverted(nested: &str) -> Option<&str> {
    let is_unconverted =
        |text: &&str| text.contains(':') && parse(text).is_some_and(|stored| stored != *text);
    nested.split(['"', '\'', '\\']).find(is_unconverted)
}

/// `is_period` decides about a time without seconds that is followed by a hyphen.
fn parse_unless_period(text: &str, is_period: impl Fn(NaiveTime, &str) -> bool) -> Option<String> {
    let (date, rest) = text.split_at_checked(10)?;
    let date = parse_date(date)?;
    if rest.is_empty() {
        return stored(date.and_time(NaiveTime::MIN));
    }
    let rest = rest.strip_prefix(['T', ' '])?;
    let (time, zone) = ["%H:%M:%S%.f", "%H:%M"]
        .into_iter()
        .find_map(|format| NaiveTime::parse_and_remainder(rest, format).ok())?;
    // `09:00-10:00` is more likely a period than a time with a zone.
    let is_short = rest.len() - zone.len() <= "09:00".len() && text[10..].starts_with(' ');
    if is_short && zone.contains('-') && is_period(time, zone.trim_ascii_start()) {
        return None;
    }
    stored(date.and_time(time).checked_sub_signed(parse_offset(zone.trim_ascii_start())?)?)
}

/// Parses milliseconds since 1970, which pandas writes to JSON by default. It makes them floats if one is missing.
fn parse_millis(text: &str) -> Option<String> {
    let millis = text.parse::<f64>().ok().filter(|millis| millis.abs() >= MIN_MILLIS)?;
    let fraction = TimeDelta::microseconds((millis.fract() * 1e3).round_ties_even() as i64);
    stored(DateTime::from_timestamp_millis(millis as i64)?.naive_utc().checked_add_signed(fraction)?)
}

/// Rewrites a date or an instant from a format of `strftime` to ISO 8601.
pub(in crate::files) fn from_format(text: &str, format: &str) -> Option<String> {
    // `%Y` would read `24` as a year of the first century.
    let date = NaiveDate::parse_from_str(text, format).ok().filter(|date| date.year() >= 100)?;
    let zoned = DateTime::parse_from_str(text, format).map(|instant| instant.naive_utc());
    match zoned.or_else(|_| NaiveDateTime::parse_from_str(text, format)) {
        Ok(instant) => stored(instant),
        // An incomplete time, such as `%I` without `%p`, must not be dropped.
        Err(_) if ["%H", "%I", "%M"].iter().any(|field| format.contains(field)) => None,
        Err(_) => Some(date.to_string()),
    }
}

/// Parses `+02`, `+0200` or `+02:00`. PostgreSQL adds seconds for dates before standard time.
fn parse_offset(zone: &str) -> Option<TimeDelta> {
    if matches!(zone, "" | "Z" | "UTC") {
        return Some(TimeDelta::zero());
    }
    let compact = zone.strip_prefix(['+', '-'])?.replace(':', "");
    let number = digits(&format!("{compact:0<6}")).filter(|_| matches!(compact.len(), 2 | 4 | 6))?;
    let offset = NaiveTime::from_hms_opt(number / 10_000, number / 100 % 100, number % 100)? - NaiveTime::MIN;
    Some(if zone.starts_with('-') { -offset } else { offset })
}

fn digits(text: &str) -> Option<u32> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn stored(utc: NaiveDateTime) -> Option<String> {
    (1..=9999).contains(&utc.year()).then(|| utc.format("%Y-%m-%dT%H:%M:%S%.6fZ").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_programs_form_gives_the_same_instant() {
        let times = [
            " 12:00",
            " 12:00:00 UTC",
            "T12:00:00.000000999Z",
            " 14:00:00+02",
            "T06:30:00.0-0530",
            " 12:53:28+00:53:28",
        ];
        for time in times {
            assert_eq!(parse(&format!("2024-05-01{time}")).unwrap(), "2024-05-01T12:00:00.000000Z", "{time}");
        }
        for text in
            ["2024-02-30", "2024-05-01 12:00 lunch", "2024-05-01 09:00-10:00", "9999-12-31 23:00:00-02"]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
