//! Tests of route table translation.

use super::*;
use crate::filter::Mirror;
use crate::matcher::{HeaderCondition, HeaderMatch};
use rds::route::Action as ProtoAction;
use rds::route_match::PathSpecifier;
use serde_json::json;

fn translate_route(proto: rds::Route) -> Result<crate::snapshot::Route, String> {
    match read(PORT, &table(PORT, vec![proto]))? {
        ResourceValue::Routes(found) => Ok(found.routes[0].clone()),
        other => panic!("{other:?}"),
    }
}

fn check(proto: rds::Route, expected: &str) {
    let expected = format!("virtual_hosts[0].routes[0].{expected}");
    assert_eq!(translate_route(proto).unwrap_err(), expected);
}

fn exact(text: &str) -> matcher::StringMatcher {
    matcher::StringMatcher {
        match_pattern: Some(matcher::string_matcher::MatchPattern::Exact(text.into())),
        ..Default::default()
    }
}

fn pattern(text: &str) -> matcher::StringMatcher {
    let regex = matcher::RegexMatcher { regex: text.into() };
    matcher::StringMatcher {
        match_pattern: Some(matcher::string_matcher::MatchPattern::SafeRegex(regex)),
        ..Default::default()
    }
}

fn header(name: &str, test: matcher::StringMatcher) -> rds::HeaderMatcher {
    rds::HeaderMatcher {
        name: name.into(),
        header_match_specifier: Some(rds::header_matcher::HeaderMatchSpecifier::StringMatch(test)),
    }
}

fn path(specifier: PathSpecifier) -> rds::RouteMatch {
    rds::RouteMatch {
        path_specifier: Some(specifier),
        ..Default::default()
    }
}

#[test]
fn translates_matchers() {
    let regex = |regex: &str| {
        PathSpecifier::SafeRegex(matcher::RegexMatcher {
            regex: regex.into(),
        })
    };
    let matched = |proto| {
        translate_route(route(proto, ProtoAction::Route(to_cluster(PORT))))
            .unwrap()
            .matches
    };
    assert!(matches!(matched(prefix("/a")).path, PathMatch::Prefix(text) if &*text == "/a"));
    assert!(
        matches!(matched(path(PathSpecifier::Path("/a".into()))).path, PathMatch::Exact(text) if &*text == "/a")
    );
    assert!(
        matches!(matched(path(PathSpecifier::PathSeparatedPrefix("/a".into()))).path, PathMatch::Segments(text) if &*text == "/a")
    );
    let PathMatch::Regex(found) = matched(path(regex(r"/v\d|/w\w+"))).path else {
        panic!("no regex");
    };
    let found = found.exact;
    assert!(found.is_match("/v1") && found.is_match("/www") && !found.is_match("/v1/x"));
    let mut proto = prefix("/");
    proto.headers = vec![
        header(":method", exact("GET")),
        header("x-a", pattern("b+")),
    ];
    proto.query_parameters = vec![rds::QueryParameterMatcher {
        name: "q".into(),
        query_parameter_match_specifier: Some(
            rds::query_parameter_matcher::QueryParameterMatchSpecifier::StringMatch(exact("1")),
        ),
    }];
    let found = matched(proto);
    assert!(matches!(found.method, Some(StringMatch::Exact(text)) if &*text == "GET"));
    assert_eq!((found.headers.len(), &*found.query[0].name), (1, "q"));
}

#[test]
fn translates_forwarding() {
    let mut action = to_cluster(PORT);
    action.timeout = Some(seconds(3));
    action.prefix_rewrite = "/b".into();
    action.host_rewrite_specifier = Some(
        rds::route_action::HostRewriteSpecifier::HostRewriteLiteral("h".into()),
    );
    action.retry_policy = Some(rds::RetryPolicy {
        retry_on: "5xx,reset, retriable-status-codes".into(),
        num_retries: Some(UInt32Value { value: 2 }),
        per_try_timeout: Some(seconds(1)),
        retriable_status_codes: vec![418],
        retry_back_off: None,
        ..Default::default()
    });
    let found = translate_route(route(prefix("/a"), ProtoAction::Route(action))).unwrap();
    let RouteAction::Forward(forward) = found.action else {
        panic!("no forward");
    };
    assert_eq!(forward.timeout, Some(Duration::from_secs(3)));
    assert_eq!(json!(forward)["rewrite"], json!({"prefix": "/b"}));
    assert_eq!(json!(forward)["host"], "h");
    let retry = &forward.retry;
    assert!(retry.on.server_error && retry.on.reset && retry.on.retriable_status_codes);
    assert!(!retry.on.gateway_error);
    assert_eq!((retry.max_retries, retry.statuses[0].as_u16()), (2, 418));
    assert_eq!(retry.backoff_max, retry.backoff_base * 10);
    let mut none = to_cluster(PORT);
    none.timeout = Some(seconds(0));
    let found = translate_route(route(prefix("/"), ProtoAction::Route(none))).unwrap();
    assert!(matches!(found.action, RouteAction::Forward(forward) if forward.timeout.is_none()));
}

#[test]
fn translates_the_retry_extension() {
    let extension = v1::RouteRetry {
        timeout_covers_body: false,
        min_backoff_millis: 100,
        on_timeout: true,
        idempotent_only: false,
    };
    let any = xds_api::google::protobuf::Any {
        type_url: <v1::RouteRetry as prost::Name>::type_url(),
        value: prost::Message::encode_to_vec(&extension).into(),
    };
    let mut proto = route(prefix("/"), ProtoAction::Route(to_cluster(PORT)));
    proto
        .typed_per_filter_config
        .insert("maille.retry".into(), any);
    let RouteAction::Forward(forward) = translate_route(proto).unwrap().action else {
        panic!("no forward");
    };
    assert_eq!(forward.retry.backoff_min, Duration::from_millis(100));
    assert!(forward.retry.on_timeout);
}

#[test]
fn a_substitution_is_converted_to_regex_crate_syntax() {
    let mut action = to_cluster(PORT);
    action.regex_rewrite = Some(matcher::RegexMatchAndSubstitute {
        pattern: Some(matcher::RegexMatcher {
            regex: "^/(a)(b)".into(),
        }),
        substitution: r"/\2\1$\\".into(),
    });
    let found = translate_route(route(prefix("/"), ProtoAction::Route(action))).unwrap();
    let RouteAction::Forward(forward) = found.action else {
        panic!("no forward");
    };
    let request = http::Request::get("/ab/c").body(());
    let (mut request, ()) = request.unwrap().into_parts();
    let filtered = forward
        .filters
        .on_request(&mut request, &mut Default::default());
    filtered.unwrap();
    assert_eq!(request.uri.path(), r"/ba$\/c");
}

#[test]
fn translates_splits_redirects_and_direct_responses() {
    let weight = |name: &str, weight| rds::weighted_cluster::ClusterWeight {
        name: name.into(),
        weight: Some(UInt32Value { value: weight }),
        request_headers_to_remove: vec!["x-b".into()],
        ..Default::default()
    };
    let split = |clusters| {
        let weighted = rds::WeightedCluster { clusters };
        let specifier = rds::route_action::ClusterSpecifier::WeightedClusters(weighted);
        let mut action = to_cluster(PORT);
        action.cluster_specifier = Some(specifier);
        route(prefix("/"), ProtoAction::Route(action))
    };
    let found = translate_route(split(vec![weight("a", 90), weight("b", 10)])).unwrap();
    let RouteAction::Forward(forward) = found.action else {
        panic!("no forward");
    };
    assert_eq!(
        (
            forward.backends.total_weight,
            forward.backends.backends.len()
        ),
        (100, 2)
    );
    assert_eq!(
        json!(forward.backends)[0]["requestHeaders"]["remove"],
        json!(["x-b"])
    );
    check(
        split(vec![weight("a", 0)]),
        "route.weighted_clusters.clusters: must have a weight greater than zero",
    );

    let redirect = rds::RedirectAction {
        host_redirect: "h".into(),
        port_redirect: 8443,
        response_code: rds::redirect_action::RedirectResponseCode::PermanentRedirect.into(),
        scheme_rewrite_specifier: Some(
            rds::redirect_action::SchemeRewriteSpecifier::SchemeRedirect("https".into()),
        ),
        path_rewrite_specifier: Some(rds::redirect_action::PathRewriteSpecifier::PathRedirect(
            "/p".into(),
        )),
    };
    let found = translate_route(route(prefix("/"), ProtoAction::Redirect(redirect))).unwrap();
    let RouteAction::Redirect(to) = found.action else {
        panic!("no redirect");
    };
    assert_eq!((to.status.as_u16(), to.port), (308, Some(8443)));
    assert_eq!(
        (to.scheme.as_deref(), to.host.as_deref()),
        (Some("https"), Some("h"))
    );
    assert!(matches!(to.path, Some(RedirectPath::Full(path)) if &*path == "/p"));

    let response = ProtoAction::DirectResponse(rds::DirectResponseAction { status: 500 });
    let found = translate_route(route(prefix("/"), response)).unwrap();
    assert!(
        matches!(found.action, RouteAction::Respond(response) if response.status.as_u16() == 500)
    );
}

#[test]
fn translates_header_changes() {
    use base::header_value_option::HeaderAppendAction as Append;
    let option = |append: Append| base::HeaderValueOption {
        header: Some(base::HeaderValue {
            key: "x-a".into(),
            value: "1".into(),
            ..Default::default()
        }),
        append: None,
        append_action: append.into(),
    };
    let mut proto = route(prefix("/"), ProtoAction::Route(to_cluster(PORT)));
    proto.request_headers_to_add = vec![
        option(Append::AppendIfExistsOrAdd),
        option(Append::OverwriteIfExistsOrAdd),
    ];
    proto.response_headers_to_remove = vec!["server".into()];
    let found = translate_route(proto.clone()).unwrap();
    let set = |append| json!({"name": "x-a", "value": "1", "append": append});
    assert_eq!(
        json!(found)["requestHeaders"],
        json!({"set": [set(true), set(false)], "remove": []})
    );
    assert_eq!(json!(found)["responseHeaders"]["remove"][0], "server");
    proto.request_headers_to_add[1].append_action = Append::AddIfAbsent.into();
    check(
        proto,
        "request_headers_to_add[1].append_action: unknown value 1",
    );
}

#[test]
fn invalid_values_are_rejected() {
    let action = || ProtoAction::Route(to_cluster(PORT));
    check(
        route(
            path(PathSpecifier::PathSeparatedPrefix("/a/".into())),
            action(),
        ),
        "match.path_separated_prefix: \"/a/\" must start with / and must not end with /",
    );
    let mut bad = prefix("/");
    bad.headers = vec![header("a b", exact("x"))];
    check(
        route(bad, action()),
        "match.headers[0].name: \"a b\" is not a valid header name",
    );
    let mut bad = prefix("/");
    let caseless = matcher::StringMatcher {
        ignore_case: true,
        ..exact("x")
    };
    bad.headers = vec![header("a", caseless)];
    check(
        route(bad, action()),
        "match.headers[0].string_match: contains fields that are only supported by Envoy or gRPC",
    );
    let mut bad = to_cluster(PORT);
    bad.retry_policy = Some(rds::RetryPolicy {
        retry_on: "5xx,moon".into(),
        ..Default::default()
    });
    check(
        route(prefix("/"), ProtoAction::Route(bad)),
        "route.retry_policy.retry_on: unknown value \"moon\"",
    );
    let response = ProtoAction::DirectResponse(rds::DirectResponseAction { status: 99 });
    check(
        route(prefix("/"), response),
        "direct_response.status: 99 is not a valid HTTP status",
    );
    let mut none = route(prefix("/"), action());
    none.action = None;
    check(none, "action: is missing");
    let unbalanced = path(PathSpecifier::SafeRegex(matcher::RegexMatcher {
        regex: "a)(b".into(),
    }));
    let error = translate_route(route(unbalanced, action())).unwrap_err();
    assert!(
        error.contains("match.safe_regex.regex: \"a)(b\" is not a valid regular expression"),
        "{error}"
    );
    let mut two = table(PORT, Vec::new());
    two.virtual_hosts[0].domains = vec!["a".into()];
    assert_rejected(PORT, &two, "virtual_hosts[0].domains: must be [\"*\"]");
}

#[test]
fn translates_mirrors() {
    use rds::route_action::RequestMirrorPolicy;
    use xds_api::envoy::config::core::v3::RuntimeFractionalPercent;
    use xds_api::envoy::r#type::v3::FractionalPercent;
    let with = |mirror: RequestMirrorPolicy| {
        let mut action = to_cluster(PORT);
        action.request_mirror_policies = vec![mirror];
        route(prefix("/"), ProtoAction::Route(action))
    };
    let mirror = |fraction: Option<(u32, i32)>| RequestMirrorPolicy {
        cluster: "shop/copy:80".into(),
        runtime_fraction: fraction.map(|(numerator, denominator)| RuntimeFractionalPercent {
            default_value: Some(FractionalPercent {
                numerator,
                denominator,
            }),
        }),
        ..Default::default()
    };
    let assert_mirror = |proto, per_million| {
        let RouteAction::Forward(forward) = translate_route(with(proto)).unwrap().action else {
            panic!("not a forward action");
        };
        let cluster = "shop/copy:80".into();
        assert_eq!(
            Vec::from_iter(forward.filters.mirrors()),
            [&Mirror {
                cluster,
                per_million
            }]
        );
    };
    assert_mirror(mirror(None), 1_000_000);
    assert_mirror(mirror(Some((7, 2))), 7);
    check(
        with(mirror(Some((7, 0)))),
        "route.request_mirror_policies[0].runtime_fraction.default_value: must be a fraction of at most 1 with the denominator MILLION",
    );
    let mut foreign = mirror(None);
    foreign.disable_shadow_host_suffix_append = true;
    check(
        with(foreign),
        "route.request_mirror_policies[0]: contains fields that are only supported by Envoy or gRPC",
    );
}

#[test]
fn translates_faults() {
    use xds_api::google::protobuf::Any;
    use xds_api::maille::v1::{FaultInjection, fault_injection::Failure};
    let with = |failure: Failure| {
        let faults = FaultInjection {
            policy: "shop/p".into(),
            failure_percent: 5,
            failure: Some(failure),
            ..Default::default()
        };
        let any = Any {
            type_url: <FaultInjection as prost::Name>::type_url(),
            value: faults.encode_to_vec().into(),
        };
        let mut proto = route(prefix("/"), ProtoAction::Route(to_cluster(PORT)));
        proto.typed_per_filter_config = [("maille.fault".to_owned(), any)].into();
        proto
    };
    let found = translate_route(with(Failure::HttpStatus(503))).unwrap();
    let expected = json!({
        "policy": "shop/p", "delayPercent": 0, "delay": null, "failurePercent": 5,
        "failure": {"httpStatus": 503}, "expiresAt": null,
    });
    assert_eq!(json!(found)["action"]["forward"]["faults"], expected);
    check(
        with(Failure::GrpcStatus(0)),
        "typed_per_filter_config.maille.fault.grpc_status: must be from 1 to 16",
    );
}

#[test]
fn translates_cors_policies() {
    use xds_api::envoy::extensions::filters::http::cors::v3::CorsPolicy;
    use xds_api::google::protobuf::{Any, BoolValue};
    let with = |filter: &str, policy: &CorsPolicy| {
        let any = Any {
            type_url: <CorsPolicy as prost::Name>::type_url(),
            value: policy.encode_to_vec().into(),
        };
        let mut proto = route(prefix("/"), ProtoAction::Route(to_cluster(PORT)));
        proto.typed_per_filter_config = [(filter.to_owned(), any)].into();
        proto
    };
    let filter = "envoy.filters.http.cors";
    let mut policy = CorsPolicy {
        allow_origin_string_match: vec![exact("https://shop.example")],
        allow_methods: "PUT".into(),
        forward_not_matching_preflights: Some(BoolValue { value: false }),
        ..Default::default()
    };
    let found = translate_route(with(filter, &policy)).unwrap();
    let expected = json!({
        "origins": [{"exact": "https://shop.example"}], "credentials": false, "methods": "PUT",
        "headers": null, "expose": null, "maxAge": null,
    });
    assert_eq!(json!(found)["cors"], expected);
    check(
        with("other", &policy),
        "typed_per_filter_config.other: is not supported",
    );
    policy.forward_not_matching_preflights = None;
    check(
        with(filter, &policy),
        "typed_per_filter_config.envoy.filters.http.cors.forward_not_matching_preflights: must be false",
    );
}

#[test]
fn the_config_dump_keeps_the_released_keys_of_a_route() {
    let mut action = to_cluster(PORT);
    action.regex_rewrite = Some(matcher::RegexMatchAndSubstitute {
        pattern: Some(matcher::RegexMatcher { regex: "a".into() }),
        substitution: "b".into(),
    });
    action.request_mirror_policies = vec![rds::route_action::RequestMirrorPolicy {
        cluster: "copy".into(),
        ..Default::default()
    }];
    let found = json!(translate_route(route(prefix("/"), ProtoAction::Route(action))).unwrap());
    let forward = &found["action"]["forward"];
    assert_eq!(forward["rewrite"], json!({"regex": "a", "with": "b"}));
    assert_eq!(
        forward["mirrors"],
        json!([{"cluster": "copy", "perMillion": 1_000_000}])
    );
    let redirect = rds::RedirectAction {
        path_rewrite_specifier: Some(rds::redirect_action::PathRewriteSpecifier::PathRedirect(
            "/b".into(),
        )),
        ..Default::default()
    };
    let mut found = translate_route(route(prefix("/"), ProtoAction::Redirect(redirect))).unwrap();
    found.matches.headers = [
        HeaderCondition::Present(false),
        HeaderCondition::Value(StringMatch::Exact("1".into())),
    ]
    .map(|condition| HeaderMatch {
        name: http::header::ACCEPT,
        condition,
    })
    .into();
    let expected = json!({
        "name": "",
        "match": {"path": {"prefix": "/"}, "method": null, "query": [], "headers": [
            {"name": "accept", "test": {"present": false}},
            {"name": "accept", "test": {"exact": "1"}},
        ]},
        "action": {"redirect": {
            "status": 301, "scheme": null, "host": null, "port": null, "path": {"whole": "/b"},
        }},
        "requestHeaders": null, "responseHeaders": null, "cors": null,
    });
    assert_eq!(json!(found), expected);
}
