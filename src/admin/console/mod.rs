//! The web console: three static files, and the JSON that its script polls.
//!
//! Each ACL user has a separate sampler, so no user sees data that was read with another user's permissions. Viewers
//! who log in as the same user share one sampler.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::{Value, json};

use super::client::Client;
use super::sample::Sampler;
use super::sample::frame::{Frame, Headline, Panel, Point, Row, Stat, Topic};

/// The page's Content-Security-Policy.
pub(super) const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The maximum number of users that have a sampler. When the limit is reached, the sampler of the least recently active
/// user is dropped.
const MAX_USERS: usize = 16;

/// Returns the content type and body of the static file at `path`.
pub(super) fn asset(path: &str) -> Option<(&'static str, &'static str)> {
    match path {
        "/" => Some(("text/html; charset=utf-8", include_str!("console.html"))),
        "/console.css" => Some(("text/css; charset=utf-8", include_str!("console.css"))),
        "/console.js" => Some(("text/javascript; charset=utf-8", include_str!("console.js"))),
        _ => None,
    }
}

type SharedSampler = Arc<Mutex<Sampler>>;

#[derive(Default)]
pub(super) struct Console {
    /// One sampler (the state that turns a node's replies into console data) per user, most recently used first.
    samplers: Mutex<VecDeque<(Vec<u8>, SharedSampler)>>,
}

impl Console {
    /// Returns the body of `/console.json`. `client` must be logged in as `user`.
    pub(super) fn json(&self, user: &[u8], client: &mut Client) -> io::Result<String> {
        let sampler = self.sampler_of(user);
        let mut sampler = sampler.lock().unwrap_or_else(PoisonError::into_inner);
        let mut body = to_json(sampler.sample(client)?);
        body["intervalMs"] = (sampler.interval().as_millis() as u64).into();
        Ok(body.to_string())
    }

    fn sampler_of(&self, user: &[u8]) -> SharedSampler {
        let mut samplers = self.samplers.lock().unwrap_or_else(PoisonError::into_inner);
        let known = samplers.iter().position(|(name, _)| name == user).and_then(|at| samplers.remove(at));
        let (name, sampler) = known.unwrap_or_else(|| (user.to_vec(), Arc::default()));
        samplers.truncate(MAX_USERS - 1);
        samplers.push_front((name, sampler.clone()));
        sampler
    }
}

fn to_json(frame: &Frame) -> Value {
    let figure = |figure: &Stat| json!({"label": figure.label, "value": figure.value, "detail": figure.detail});
    let point = |point: &Point| {
        json!({
            "ms": point.unix_ms,
            "ops": point.operations.round(),
            "errors": point.errors.round(),
            "us": point.latency_us,
            "memory": point.memory_bytes,
            "hitRate": point.hit_rate,
        })
    };
    let row = |row: &Row| json!({"cells": row.cells, "bar": row.bar, "depth": row.depth, "alarming": row.is_alarming});
    let panel = |(topic, panel): &(Topic, Panel)| {
        let rows: Value = panel.rows.iter().map(row).collect();
        json!({"title": topic.title(), "columns": topic.columns(), "note": panel.note, "rows": rows})
    };
    let headline = |line: &Headline| json!({"text": line.text, "problem": line.problem, "alarming": line.is_alarming});
    json!({
        "facts": frame.summary,
        "problems": frame.problems.iter().map(|it| json!({"text": it.text, "remedy": it.remedy})).collect::<Value>(),
        "group": frame.group.as_ref().map(headline),
        "cluster": frame.cluster.as_ref().map(headline),
        "figures": frame.stats.iter().map(figure).collect::<Value>(),
        "history": frame.history.iter().map(point).collect::<Value>(),
        "latencyProblem": frame.latency_problem,
        "panels": frame.panels.iter().map(panel).collect::<Value>(),
    })
}
