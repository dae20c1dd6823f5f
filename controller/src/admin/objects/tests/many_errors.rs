//! A file with many errors gets their number and the first ones.

use controller_core::util::status_size::MAX_DETAILS_BYTES;

use super::*;

async fn check(count: usize, object: impl Fn(usize) -> String, summary: &str, error: &str) {
    let text = String::from_iter((0..count).map(object));
    let status = Fixture::new().apply(&text).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.details().len() <= MAX_DETAILS_BYTES);

    let text = error_text(&status);
    let listed = Vec::from_iter(text.lines().skip(1));
    let expected = format!("{summary}; the first {} follow", listed.len());
    assert_eq!(status.message(), expected);
    assert!(listed.iter().all(|line| line.contains(error)), "{text}");
}

#[tokio::test]
async fn many_errors_are_counted_and_the_first_fit_in_a_header() {
    let misspelled = |number| service(&format!("s{number}")).replace("selector", "selektor");
    check(500, misspelled, "500 validation errors", "selektor").await;
    check(
        1500,
        misspelled,
        "at least 1000 validation errors",
        "selektor",
    )
    .await;

    let long_field = "é".repeat(900);
    let long = |number| service(&format!("s{number}")).replace("selector", &long_field);
    check(50, long, "50 validation errors", "éé").await;

    let dangling = |number| route(&format!("r{number}"), "absent", "absent", 80);
    let summary = "the objects do not fit together in 1000 places; nothing was written";
    check(500, dangling, summary, "does not exist").await;
}
