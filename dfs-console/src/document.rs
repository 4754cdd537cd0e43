//! Puts a view into the frame that all views share, and serves the embedded assets.
//!
//! Each section keeps its position in every state, because the script patches sections by position.

use crate::{
    location::{Location, View},
    scene::{Private, Scene},
    verdict::banner,
    views,
};
use dfs_host::{
    monitor::Reply,
    report::{Health, advice, health, moment},
};
use dfs_proto::{
    service::{Alarm, Facts, GroupStatus},
    time::Timestamp,
};
use maud::{DOCTYPE, Markup, html};

/// The style sheet, script or icon at `path`.
pub fn asset(path: &str) -> Option<Reply> {
    let (content_type, body) = match path {
        "/page.css" => ("text/css", include_str!("assets/page.css")),
        "/page.js" => ("text/javascript", include_str!("assets/page.js")),
        "/icon.svg" => ("image/svg+xml", include_str!("assets/icon.svg")),
        _ => return None,
    };
    let body = body.to_owned();
    Some(Reply { content_type, body })
}

/// The document of a view, from the facts that [`Location::wanted`] has asked for.
pub fn render(location: &Location, facts: &Facts, private: Option<&Private<'_>>) -> String {
    let now = facts.now.unwrap_or_default();
    let Some(condition) = &facts.condition else {
        let why = "This build cannot read the leader's reply.";
        return render_failure(
            location,
            (None, why, "Upgrade this machine."),
            &facts.group(),
            now,
        );
    };
    let scene = Scene {
        location,
        facts,
        condition,
        private,
        now,
    };
    let content = match location.view {
        View::Overview => views::overview(&scene),
        View::Machines => views::machines(&scene),
        View::Space => views::space(&scene),
        View::Volumes => views::volumes(&scene),
        View::Activity => views::activity(&scene),
        View::History => views::history(&scene),
        View::Events => views::events(&scene),
    };
    frame(
        location,
        health(&condition.status, &condition.fleet).0.word(),
        now,
        content,
    )
}

/// The document that replaces every view while there are no facts: a verdict if one is known, and the next step.
pub fn render_failure(
    location: &Location,
    (health, sentence, next_step): (Option<Health>, &str, &str),
    group: &GroupStatus,
    now: Timestamp,
) -> String {
    let verdict = health.map_or("unknown", Health::word);
    let content = html! { (banner(verdict, sentence, next_step, None)) (views::masters(group)) };
    frame(location, verdict, now, content)
}

/// The document that replaces every view while no master leads. `alarms` are those of one master, and `up` is
/// the command that starts the daemons of a private cluster.
pub fn render_leaderless(
    location: &Location,
    (group, alarms): (&GroupStatus, &[Alarm]),
    up: Option<&str>,
    now: Timestamp,
) -> String {
    let (answering, voters) = group.voters();
    let is_quorate = answering > voters / 2;
    let sentence = match is_quorate {
        true => "failing: no master leads, although a majority answers.".to_owned(),
        false => format!("failing: no master leads; {}.", group.margin()),
    };
    let next_step = match alarms.first() {
        Some(one) => format!("{} {}", one.what, one.remedy),
        None if is_quorate => {
            "An election takes a few seconds. If it does not end, run `dfs status`.".to_owned()
        }
        None => format!("Start the silent masters with {}.", advice::start("master")),
    };
    let verdict = Health::Failing.word();
    let banner = banner(verdict, &sentence, &next_step, up.filter(|_| !is_quorate));
    frame(
        location,
        verdict,
        now,
        html! { (banner) (views::masters(group)) },
    )
}

fn frame(location: &Location, verdict: &str, now: Timestamp, content: Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (location.view.names().1) " · dfs: " (verdict) }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="page.css";
                script type="module" src="page.js" {}
            }
            body {
                header {
                    p.brand { img src="icon.svg" alt="" width="22" height="22"; "dfs" span id="health" { span class={ "badge " (verdict) } { (verdict) } } }
                    nav.views aria-label="Views" {
                        @for view in View::ALL {
                            a href=(Location::of(view).href()) aria-current=[(view == location.view).then_some("page")] { (view.names().1) }
                        }
                    }
                    p.clock {
                        span id="taken" { (moment(now)) " UTC" }
                        button id="pause" type="button" hidden { "Pause" }
                        noscript { a href=(location.href()) { "Reload" } }
                    }
                }
                div id="stale" role="alert" {}
                main { (content) }
            }
        }
    };
    page.into_string()
}
