//! Checks the text of a `Decimal`, and writes it as Python's `str` does.

/// Python's `decimal.MAX_EMAX`: the greatest exponent of the first digit.
const EXPONENT_MAX: i64 = 999_999_999_999_999_999;

/// Python's `decimal.MIN_ETINY`: the least exponent of the last digit.
const EXPONENT_MIN: i64 = -1_999_999_999_999_999_997;

/// Normalizes a number. Trailing zeros stay, since they are its precision.
pub(super) fn normalize(text: &str) -> Option<String> {
    let text = text.trim().replace('_', "").to_ascii_lowercase();
    let sign = if text.starts_with('-') { "-" } else { "" };
    let size = text.strip_prefix(['+', '-']).unwrap_or(&text);
    if matches!(size, "inf" | "infinity") {
        return Some(format!("{sign}Infinity"));
    }
    if let Some((signaling @ ("" | "s"), payload)) = size.split_once("nan") {
        return Some(format!("{sign}{signaling}NaN{}", significant(payload)?));
    }
    let (number, exponent) = size.split_once('e').unwrap_or((size, "0"));
    let (before, after) = number.split_once('.').unwrap_or((number, ""));
    let digits = [before, after].concat();
    let digits = match significant(&digits).filter(|_| !digits.is_empty())? {
        "" => "0",
        digits => digits,
    };
    let last = exponent.parse::<i64>().ok()?.checked_sub(after.len() as i64)?;
    let first = last.checked_add(digits.len() as i64 - 1)?;
    let is_in_range = first <= EXPONENT_MAX && last >= EXPONENT_MIN;
    is_in_range.then(|| format!("{sign}{}", finite(digits, first, last)))
}

/// Returns digits without their leading zeros; `None` for any other text.
fn significant(digits: &str) -> Option<&str> {
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.trim_start_matches('0'))
}

/// Places the point. `first` and `last` are the exponents of the first and the last digit.
fn finite(digits: &str, first: i64, last: i64) -> String {
    let with_point_at = |at: usize| match digits.split_at(at) {
        (whole, "") => whole.to_owned(),
        (whole, fraction) => format!("{whole}.{fraction}"),
    };
    if last > 0 || first < -6 {
        format!("{}E{first:+}", with_point_at(1))
    } else if first < 0 {
        format!("0.{}{digits}", "0".repeat((-first - 1) as usize))
    } else {
        with_point_at(first as usize + 1)
    }
}
