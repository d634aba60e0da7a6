//! Errors as `application/problem+json` (RFC 9457). One table converts the status codes of gRPC.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use durahub_proto::ErrorReason;
use serde::Serialize;
use tonic::{Code, Status};
use utoipa::ToSchema;

/// A kind of error.
pub(crate) struct ProblemType {
    code: Code,
    pub(crate) status: StatusCode,
    /// Name of the gRPC code.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) remedy: &'static str,
}

/// All kinds of errors. The first one also stands for the codes that the table lacks.
#[rustfmt::skip]
pub(crate) const PROBLEM_TYPES: &[ProblemType] = &[
    row(Code::Internal, 500, "INTERNAL", "The server has a defect", "Report the request and the log of the server."),
    row(Code::InvalidArgument, 400, "INVALID_ARGUMENT", "The request is invalid", "Correct the named field."),
    row(Code::Unauthenticated, 401, "UNAUTHENTICATED", "The credentials are missing or invalid", "Send a valid token."),
    row(Code::PermissionDenied, 403, "PERMISSION_DENIED", "The request is not allowed", "Ask an operator for access."),
    row(Code::NotFound, 404, "NOT_FOUND", "Not found", "Check the task hub and the id."),
    row(Code::Unimplemented, 405, "UNIMPLEMENTED", "The method is not allowed", "Use a method from the header Allow."),
    row(Code::DeadlineExceeded, 408, "DEADLINE_EXCEEDED", "The body did not arrive in time", "Repeat the request."),
    row(Code::AlreadyExists, 409, "ALREADY_EXISTS", "The id is in use", "Choose another id, or set `replace`."),
    row(Code::FailedPrecondition, 409, "FAILED_PRECONDITION", "The state does not allow this", "Read the state."),
    row(Code::Aborted, 409, "ABORTED", "The instance has changed during the read", "Repeat the request."),
    ETAG_MISMATCH,
    row(Code::OutOfRange, 413, "OUT_OF_RANGE", "The body is too large", "Send less data."),
    row(Code::ResourceExhausted, 429, "RESOURCE_EXHAUSTED", "A limit is reached", "Repeat the request later."),
    row(Code::Unavailable, 503, "UNAVAILABLE", "The node cannot answer now", "Repeat the request later."),
    row(Code::Unknown, 504, "UNKNOWN", "The outcome is unknown", "Check the state before you repeat the request."),
];

/// gRPC has no code of its own for this type.
#[rustfmt::skip]
const ETAG_MISMATCH: ProblemType =
    row(Code::FailedPrecondition, 412, "ETAG_MISMATCH", "The header If-Match does not match", "Read the instance again.");

const fn row(
    code: Code,
    status: u16,
    name: &'static str,
    title: &'static str,
    remedy: &'static str,
) -> ProblemType {
    let Ok(status) = StatusCode::from_u16(status) else { panic!("the status is invalid") };
    ProblemType { code, status, name, title, remedy }
}

impl ProblemType {
    pub(crate) fn of(status: &Status) -> &'static ProblemType {
        ProblemType::with_code(status.code())
    }

    fn with_code(code: Code) -> &'static ProblemType {
        PROBLEM_TYPES.iter().find(|row| row.code == code).unwrap_or(&PROBLEM_TYPES[0])
    }

    /// The id of this type's explanation on the page `/api`.
    pub(crate) fn anchor(&self) -> String {
        self.name.to_lowercase().replace('_', "-")
    }
}

/// An error of the REST API.
pub(crate) struct Problem(pub Status);

/// An error.
#[derive(Serialize, ToSchema)]
pub(super) struct ProblemBody {
    /// Address of the explanation.
    r#type: String,
    title: &'static str,
    /// The HTTP status.
    status: u16,
    /// The message that a gRPC client would get.
    detail: String,
    /// Name of the gRPC code.
    code: &'static str,
    /// The cause for programs, such as `TASK_HUB_FROZEN`. Later versions can add reasons.
    reason: &'static str,
    /// The invalid field or parameter.
    field: Option<String>,
}

impl From<Status> for Problem {
    fn from(status: Status) -> Problem {
        Problem(status)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let (reason, detail) = (ErrorReason::of(&self.0), self.0.message());
        let kind = match reason {
            // Programs take 409 as final, and would drop their request.
            ErrorReason::HubFrozen => ProblemType::with_code(Code::Unavailable),
            ErrorReason::EtagMismatch => &ETAG_MISMATCH,
            _ => ProblemType::of(&self.0),
        };
        // Every message about an invalid field begins with the name of the field.
        let field = detail.split_once(": ").map(|(field, _)| field);
        let field =
            field.filter(|field| kind.code == Code::InvalidArgument && !field.contains(' '));
        let body = ProblemBody {
            r#type: format!("/api#{}", kind.anchor()),
            title: kind.title,
            status: kind.status.as_u16(),
            detail: detail.to_owned(),
            code: ProblemType::of(&self.0).name,
            reason: reason.name(),
            field: field.map(str::to_owned),
        };
        let mut response =
            (kind.status, [(header::CONTENT_TYPE, "application/problem+json")], Json(body))
                .into_response();
        let pushback = self
            .0
            .metadata()
            .get("grpc-retry-pushback-ms")
            .and_then(|it| it.to_str().ok()?.parse().ok());
        response.headers_mut().extend(match kind.code {
            Code::Unauthenticated => {
                Some((header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")))
            }
            Code::ResourceExhausted | Code::Unavailable => {
                Some((header::RETRY_AFTER, pushback.unwrap_or(1_u64).div_ceil(1000).into()))
            }
            _ => None,
        });
        // The gRPC port sends the error itself.
        response.extensions_mut().insert(self.0);
        response
    }
}
