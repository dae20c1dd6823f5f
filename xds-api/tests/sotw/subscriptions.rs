//! Rules C and E: subscriptions and reconnection.

use crate::script::{check, check_names_only};

#[test]
fn first_request_without_names_is_a_wildcard() {
    check(
        "C1",
        "mesh CDS a=1
         > CDS
         < CDS 1: a=1
         > CDS !ack
         mesh CDS b=1
         < CDS 2: a=1 b=1
         > CDS !ack",
    );
}

#[test]
fn empty_list_after_names_unsubscribes_from_everything() {
    check(
        "C1",
        "mesh CDS a=1 b=1
         > CDS
         < CDS 1: a=1 b=1
         > CDS a !ack
         < CDS 2: a=1
         > CDS !ack
         mesh CDS a=2 b=2",
    );
}

#[test]
fn omitting_the_wildcard_unsubscribes_from_it() {
    check(
        "C2",
        "mesh CDS A=1 B=1
         > CDS * A
         < CDS 1: A=1 B=1
         > CDS A !ack
         mesh CDS B=2
         mesh CDS A=2
         < CDS 2: A=2
         > CDS !ack
         mesh CDS A=3",
    );
}

#[test]
fn name_can_be_unsubscribed_alongside_the_wildcard() {
    check(
        "C2",
        "mesh CDS a=1
         > CDS * a gone
         < CDS 1: a=1 ?gone
         > CDS * !ack
         mesh CDS a=2
         < CDS 2: a=2
         > CDS * !ack
         mesh CDS gone=1
         < CDS 3: a=2 gone=1",
    );
}

#[test]
fn wildcard_can_be_subscribed_explicitly() {
    check(
        "C2",
        "mesh CDS a=1 b=1
         > CDS a
         < CDS 1: a=1
         > CDS * !ack
         < CDS 2: a=1 b=1",
    );
}

#[test]
fn explicit_wildcard_replaces_the_legacy_wildcard() {
    check(
        "C2",
        "mesh CDS a=1
         > CDS
         < CDS 1: a=1
         > CDS * !ack
         mesh CDS a=2
         < CDS 2: a=2
         > CDS !ack
         mesh CDS a=3",
    );
}

#[test]
fn names_only_client_has_no_legacy_wildcard() {
    check_names_only(
        "C3",
        "mesh LDS a=1
         > LDS
         mesh LDS a=2
         > LDS a
         < LDS 1: a=2
         > LDS !ack
         mesh LDS a=3",
    );
}

#[test]
fn list_of_one_empty_name_subscribes_to_nothing() {
    check(
        "C4",
        "mesh CDS a=1
         > CDS a
         < CDS 1: a=1
         > CDS '' !ack
         mesh CDS a=2
         mesh EDS a=1
         > EDS ''
         mesh EDS a=2",
    );
}

#[test]
fn added_names_are_sent_even_if_nothing_changed() {
    check(
        "C5",
        "mesh CDS a=1 b=1
         mesh EDS a=1 b=1
         > CDS a
         < CDS 1: a=1
         > CDS a b !ack
         < CDS 2: a=1 b=1
         > EDS a
         < EDS 3: a=1
         > EDS a b !ack
         < EDS 4: b=1",
    );
}

#[test]
fn removed_names_are_dropped_silently_and_resent_when_added_again() {
    check(
        "C5",
        "mesh CDS a=1 b=1
         mesh EDS a=1 b=1
         > CDS a b
         < CDS 1: a=1 b=1
         > CDS a !ack
         mesh CDS b=2
         mesh CDS b=1
         > CDS a b !ack
         < CDS 2: a=1 b=1
         > EDS a b
         < EDS 3: a=1 b=1
         > EDS a !ack
         > EDS a b !ack
         < EDS 4: b=1",
    );
}

#[test]
fn missing_resource_is_sent_once_it_exists() {
    check(
        "C8",
        "mesh CDS a=1
         > CDS a late
         < CDS 1: a=1 ?late
         > CDS a late !ack
         mesh CDS late=1
         < CDS 2: a=1 late=1
         > EDS late
         < EDS 3: ?late
         > EDS late !ack
         mesh EDS late=1
         < EDS 4: late=1",
    );
}

#[test]
fn a_locator_without_parameters_is_its_name() {
    check(
        "C13",
        "mesh EDS a=1 b=1
         > EDS !locator:a
         < EDS 1: a=1",
    );
}

#[test]
fn wildcard_without_resources_gets_an_empty_response() {
    check(
        "E3",
        "> CDS
         < CDS 1:
         > CDS !ack
         mesh CDS a=1
         < CDS 2: a=1",
    );
}

#[test]
fn reconnected_client_receives_everything() {
    check(
        "E4",
        "mesh CDS a=1
         mesh EDS a=1
         > CDS !version:900150983cd24fb0d6963f7d28e17f72
         < CDS 1: a=1
         > EDS a !version:900150983cd24fb0d6963f7d28e17f72
         < EDS 2: a=1",
    );
}
