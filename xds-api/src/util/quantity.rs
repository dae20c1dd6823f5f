//! Kubernetes' `resource.Quantity`, such as `100m`, `64Mi` or `1e3`.

/// Returns the value of a non-negative quantity, or `None` if `text` is not one.
pub fn parse(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, suffix) = text.split_at(number.len());
    let (number, factor) = match number.split_once(['e', 'E']) {
        Some((number, exponent)) if suffix.is_empty() => {
            (number, 10_f64.powi(exponent.parse::<i8>().ok()?.into()))
        }
        _ => (number, factor(suffix)?),
    };
    let is_plain = number.chars().all(|c| c.is_ascii_digit() || c == '.');
    let number = number.parse::<f64>().ok().filter(|_| is_plain)?;
    Some(number * factor)
}

fn factor(suffix: &str) -> Option<f64> {
    let decimal = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let position = |suffixes: &[&str]| suffixes.iter().position(|item| *item == suffix);
    let decimal_factor = position(&decimal).map(|position| 1000_f64.powi(position as i32 - 3));
    decimal_factor.or_else(|| position(&binary).map(|position| 1024_f64.powi(position as i32 + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_suffix_has_its_factor() {
        for (text, expected) in [
            ("4", 4.0),
            ("500m", 0.5),
            ("1.5k", 1_500.0),
            ("2E", 2e18),
            ("1E2", 100.0),
            ("2048Mi", 2_f64.powi(31)),
            ("1Pi", 2_f64.powi(50)),
            ("1Ei", 2_f64.powi(60)),
        ] {
            assert_eq!(parse(text), Some(expected), "{text}");
        }
        for text in ["", "m", "64MB", "-1", "1 Gi", "1e", "ten"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
