//! HTTP/1.1 requests and responses. A connection carries one request and one response, and request bodies are never
//! read.

use std::borrow::Cow;
use std::io::{self, Read, Write};
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::acl::DEFAULT_USER;

/// The maximum size of the request line and headers; a larger request gets status 431. Browsers may include cookies
/// that were set for other ports.
const MAX_HEAD_BYTES: usize = 16 * 1024;
const MAX_HEADERS: usize = 64;

pub(super) const OK: &str = "200 OK";
const BAD_REQUEST: &str = "400 Bad Request";
pub(super) const UNAUTHORIZED: &str = "401 Unauthorized";
pub(super) const NOT_FOUND: &str = "404 Not Found";
pub(super) const METHOD_NOT_ALLOWED: &str = "405 Method Not Allowed";
const TOO_LARGE: &str = "431 Request Header Fields Too Large";
pub(super) const UNAVAILABLE: &str = "503 Service Unavailable";

pub(super) struct Request {
    pub method: String,
    /// The path, without the query string.
    pub path: String,
    /// Whether `Host` is a DNS name, which a hostile web page could have pointed at this node (DNS rebinding).
    pub by_dns_name: bool,
    pub credentials: Option<Credentials>,
}

pub(super) struct Credentials {
    user: Vec<u8>,
    pub password: Vec<u8>,
}

impl Request {
    /// Reads a request. The inner error is the response to send for an invalid request.
    pub(super) fn read(stream: &mut impl Read) -> io::Result<Result<Request, Response>> {
        let mut head = vec![0; MAX_HEAD_BYTES];
        let mut filled = 0;
        while filled < head.len() {
            match stream.read(&mut head[filled..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => filled += bytes,
            }
            let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
            let mut parsed = httparse::Request::new(&mut headers);
            match parsed.parse(&head[..filled]) {
                Ok(httparse::Status::Partial) => {}
                Ok(httparse::Status::Complete(_)) => return Ok(Request::of(&parsed)),
                Err(httparse::Error::TooManyHeaders) => break,
                Err(_) => return Ok(Err(Response::without_body(BAD_REQUEST))),
            }
        }
        Ok(Err(Response::without_body(TOO_LARGE)))
    }

    /// Returns the user named in the credentials, or the default user.
    pub(super) fn user(&self) -> &[u8] {
        match &self.credentials {
            Some(Credentials { user, .. }) if !user.is_empty() => user,
            _ => DEFAULT_USER.as_bytes(),
        }
    }

    fn of(parsed: &httparse::Request<'_, '_>) -> Result<Request, Response> {
        let header = |name| {
            let found = parsed.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
            found.map(|header| String::from_utf8_lossy(header.value))
        };
        let credentials =
            header("authorization").map(|value| parse_basic_auth(&value).ok_or(Response::without_body(UNAUTHORIZED)));
        Ok(Request {
            method: parsed.method.unwrap_or_default().to_owned(),
            path: parsed.path.and_then(|target| target.split('?').next()).unwrap_or_default().to_owned(),
            by_dns_name: header("host").is_some_and(|host| is_dns_name(&host)),
            credentials: credentials.transpose()?,
        })
    }
}

/// Parses HTTP Basic credentials (RFC 7617).
fn parse_basic_auth(authorization: &str) -> Option<Credentials> {
    let (_, encoded) = authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some(Credentials { user: parts.next()?.to_vec(), password: parts.next()?.to_vec() })
}

fn is_dns_name(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    !name.is_some_and(|name| name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok())
}

pub(super) struct Response {
    status: &'static str,
    headers: Vec<(&'static str, &'static str)>,
    body: Cow<'static, str>,
}

impl Response {
    /// Creates a response with no body and only the headers that `status` requires.
    pub(super) fn without_body(status: &'static str) -> Response {
        let headers = match status {
            UNAUTHORIZED => vec![("WWW-Authenticate", "Basic realm=\"restricted\", charset=\"UTF-8\"")],
            METHOD_NOT_ALLOWED => vec![("Allow", "GET, HEAD")],
            _ => Vec::new(),
        };
        Response { status, headers, body: Cow::Borrowed("") }
    }

    pub(super) fn new(
        status: &'static str,
        content_type: &'static str,
        body: impl Into<Cow<'static, str>>,
    ) -> Response {
        let headers = vec![
            ("Content-Type", content_type),
            ("Cache-Control", "no-store"),
            ("X-Content-Type-Options", "nosniff"),
            ("Cross-Origin-Resource-Policy", "same-origin"),
        ];
        Response { status, headers, body: body.into() }
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &'static str) -> Response {
        self.headers.push((name, value));
        self
    }

    /// Sends this as the response to a request with `method`.
    pub(super) fn send(&self, stream: &mut impl Write, method: &str) -> io::Result<()> {
        let mut bytes = Vec::new();
        write!(bytes, "HTTP/1.1 {}\r\n", self.status)?;
        for (name, value) in &self.headers {
            write!(bytes, "{name}: {value}\r\n")?;
        }
        write!(bytes, "Content-Length: {}\r\nConnection: close\r\n\r\n", self.body.len())?;
        if method != "HEAD" {
            bytes.extend_from_slice(self.body.as_bytes());
        }
        stream.write_all(&bytes)
    }
}
