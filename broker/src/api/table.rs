//! The macro that turns the table of API keys in `api/mod.rs` into the dispatch of requests, and the test
//! that generates the manual's page of API versions from that table.

use loggos_protocol::kafka::KafkaRequest;

use super::entry_counts::CountableRequest;
use super::guard::{AuthorizationResult, RequestAuthorizer};
use super::{AdmissionError, AttemptOutcome, RequestAttempt};

/// A request type that has a row in the table of API keys.
pub(super) trait ServedRequest: KafkaRequest + CountableRequest {
    const IS_AUDITED: bool = false;

    /// Authorizes the request. This must have no other effect, because after a denial the ACLs are refreshed
    /// and this runs again.
    fn guard(&mut self, check: &mut RequestAuthorizer<'_>) -> AuthorizationResult<Self::Response>;

    /// Runs the part of the request that must keep the order of the connection's requests, such as decoding
    /// and authorization. Returns the response, or a future of it.
    fn begin(call: &RequestAttempt<'_>) -> Result<AttemptOutcome, AdmissionError>;

    fn set_throttle_time(_response: &mut Self::Response, _ms: i32) {}

    fn actions(&self) -> Vec<String> {
        Vec::new()
    }

    fn errors(_response: &Self::Response) -> Vec<String> {
        Vec::new()
    }
}

/// Defines `is_served` and `dispatch` from rows of the form `Request: module(guard, kind handler) options;`.
///
/// The guard is a function of the module, or the one permission that the whole request needs:
/// `[Alter CLUSTER]`, `[Read group(field)]`, or `[]` for none. With `in_place`, the handler authorizes
/// through `RequestAttempt::admit_in_place`.
///
/// | kind | handler |
/// |---|---|
/// | `sync` | `fn(&RequestContext, Request) -> Response` |
/// | `async` | `async fn(&RequestContext, Request) -> Response` |
/// | `begin` | `fn(&RequestAttempt) -> Result<impl Into<AttemptOutcome>, AdmissionError>`, for both phases |
///
/// The option `throttled` sets the response's `throttle_time_ms`. With `audited`, the request must implement
/// `AuditedRequest`. The server handles the `login` keys itself.
macro_rules! api_keys {
    (
        login: $($login:ident),+;
        $($request:ident: $module:ident($guard:tt, $kind:ident $handler:ident) $($option:ident)*;)+
    ) => {
        use guard::{RequestAuthorizer, AuthorizationResult};
        use loggos_protocol::acl::{Operation, Resource};
        use loggos_protocol::kafka::{ApiKey, KafkaRequest, messages};

        /// Whether the broker serves `key`, in all the versions that the protocol crate has for it.
        pub const fn is_served(key: ApiKey) -> bool {
            matches!(key as i16, $(messages::$login::KEY)|+ $(| messages::$request::KEY)+)
        }

        fn dispatch(call: &RequestAttempt<'_>) -> Result<AttemptOutcome, AdmissionError> {
            let key = call.context.header.key();
            match key as i16 {
                $(messages::$request::KEY => <messages::$request as ServedRequest>::begin(call),)+
                _ => Err(AdmissionError::Refused(ResponseAction::Close(format!("{key:?} is not served")))),
            }
        }

        $(impl ServedRequest for messages::$request {
            table::api_keys!(@guard $module $guard);

            // Not inlined, because the locals of all handlers would then share one large stack frame with
            // Produce and Fetch.
            #[inline(never)]
            fn begin(call: &RequestAttempt<'_>) -> Result<AttemptOutcome, AdmissionError> {
                table::api_keys!(@$kind $module::$handler, call)
            }

            $(table::api_keys!(@$option);)*
        })+
    };
    (@guard $module:ident []) => {
        fn guard(&mut self, _: &mut RequestAuthorizer<'_>) -> AuthorizationResult<Self::Response> {
            AuthorizationResult::Pass
        }
    };
    (@guard $module:ident [$operation:ident $resource:ident $(($field:ident))?]) => {
        fn guard(&mut self, check: &mut RequestAuthorizer<'_>) -> AuthorizationResult<Self::Response> {
            AuthorizationResult::of(check.deny(Operation::$operation, Resource::$resource $((&self.$field))?))
        }
    };
    (@guard $module:ident in_place) => {
        fn guard(&mut self, _: &mut RequestAuthorizer<'_>) -> AuthorizationResult<Self::Response> {
            unreachable!("it is authorized while it is read")
        }
    };
    (@guard $module:ident $guard:ident) => {
        fn guard(&mut self, check: &mut RequestAuthorizer<'_>) -> AuthorizationResult<Self::Response> {
            $module::$guard(self, check)
        }
    };
    (@begin $handler:path, $call:ident) => {
        $handler($call).map(AttemptOutcome::from)
    };
    (@sync $handler:path, $call:ident) => {{
        let (request, responder) = $call.admit::<Self>()?;
        let context = $call.handler_context(responder.transitions());
        Ok(HandlerResult::Complete(responder.reply(&context, $handler(&context, request))).into())
    }};
    (@async $handler:path, $call:ident) => {{
        let (request, responder) = $call.admit::<Self>()?;
        let context = $call.handler_context(responder.transitions());
        Ok(HandlerResult::pending(async move {
            let response = $handler(&context, request).await;
            responder.reply(&context, response)
        })
        .into())
    }};
    (@throttled) => {
        fn set_throttle_time(response: &mut Self::Response, ms: i32) {
            response.throttle_time_ms = ms;
        }
    };
    (@audited) => {
        const IS_AUDITED: bool = true;

        fn actions(&self) -> Vec<String> {
            audit::AuditedRequest::actions(self)
        }

        fn errors(response: &Self::Response) -> Vec<String> {
            <Self as audit::AuditedRequest>::errors(response)
        }
    };
}

pub(super) use api_keys;

#[cfg(test)]
mod tests {
    use std::path::Path;

    const PAGE: &str = "docs/reference/api-versions.md";
    const TABLE_HEAD: &str = "| Key | Name | Versions |\n|---|---|---|\n";

    #[test]
    fn the_page_lists_the_served_versions() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
        let page = std::fs::read_to_string(&path).expect("the page exists");
        let (introduction, _) = page.split_once(TABLE_HEAD).expect("the page ends with the table");
        let mut expected = format!("{introduction}{TABLE_HEAD}");
        for api in crate::api::served() {
            let min = api.advertised_min;
            let max = api.versions.max;
            let versions = if min == max { min.to_string() } else { format!("{min} to {max}") };
            expected += &format!("| {} | {} | {versions} |\n", api.key as i16, api.name);
        }
        if std::env::var("LOGGOS_API_VERSIONS_PAGE").is_ok_and(|mode| mode == "write") {
            std::fs::write(&path, expected).expect("the page is writable");
        } else {
            assert_eq!(page, expected, "{PAGE} is stale; LOGGOS_API_VERSIONS_PAGE=write regenerates it");
        }
    }
}
