//! Prints the results of `lockkeeper doctor`, as text or as JSON.

use super::colour::Paint;
use super::text::{sanitized, write_json};
use serde::Serialize;
use std::io::{self, Write};

const ACL_INTRODUCTION: &str = "\
To confine a user to this prefix, run the following on each server, with your own USER and PASSWORD.
Save it with CONFIG REWRITE, or with ACL SAVE if you have an ACL file. It allows every object.
Before Redis 7, use it only if you already have an ACL file: CONFIG REWRITE can split so long a line,
and the server then no longer starts. The guide's chapter on security has a shorter rule.
An operator also needs +scan +client|list, which reveal all keys and clients.";

/// The deployment's row in the guide's table of guarantees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct GuaranteeReport {
    /// The row's id, such as `P1`.
    pub(crate) id: String,
    /// A description of the deployment.
    pub(crate) deployment: String,
    /// The guarantee that locks have there.
    pub(crate) promise: String,
    /// The failures that break the guarantee.
    pub(crate) breaks: String,
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct FindingReport {
    /// A stable identifier, such as `eviction`.
    pub(crate) id: String,
    /// `note`, `warning` or `serious`.
    pub(crate) severity: String,
    /// The condition that was found.
    pub(crate) found: String,
    /// Why it matters.
    pub(crate) why: String,
    /// What to do.
    pub(crate) remedy: String,
}

/// One object or mechanism that was tried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TrialReport {
    /// What was tried, such as `renewal`.
    pub(crate) what: String,
    /// `works`, `slow`, `forbidden` or `fails`.
    pub(crate) verdict: String,
    /// What was observed, or the cause of the failure.
    pub(crate) detail: String,
}

/// The diagnosis of one server. The order of the fields is the order in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct DiagnosisReport {
    /// The server's address.
    pub(crate) server: String,
    /// The server's software and its version.
    pub(crate) version: String,
    /// The best guarantee that the server can give, if it is known.
    pub(crate) guarantee: Option<GuaranteeReport>,
    /// The findings, most severe first.
    pub(crate) findings: Vec<FindingReport>,
    /// The trials. Only the first report, which covers the whole deployment, has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) trials: Vec<TrialReport>,
    /// The ACL rules that confine a user to the URL's prefix. Only the first report has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acl_rule: Option<String>,
}

#[derive(Serialize)]
struct Servers<'a> {
    servers: &'a [DiagnosisReport],
}

/// Prints the diagnoses, as one JSON object or as text.
///
/// # Errors
///
/// Writing to `out` failed.
pub(crate) fn write_diagnoses(
    out: &mut dyn Write,
    servers: &[DiagnosisReport],
    json: bool,
    paint: Paint,
) -> io::Result<()> {
    if json {
        return write_json(out, &Servers { servers });
    }

    for (number, server) in servers.iter().enumerate() {
        if number > 0 {
            writeln!(out)?;
        }
        write_server(out, server, paint)?;
    }

    // The rule is printed on one line, so that it can be pasted. It is not sanitized, because it comes from the URL and
    // not from a server.
    if let Some(rule) = servers.first().and_then(|whole| whole.acl_rule.as_ref()) {
        writeln!(out, "\n{ACL_INTRODUCTION}\n\nACL SETUSER USER on >PASSWORD {rule}")?;
    }
    Ok(())
}

fn write_server(out: &mut dyn Write, server: &DiagnosisReport, paint: Paint) -> io::Result<()> {
    writeln!(
        out,
        "{} {}",
        paint.bold(sanitized(&server.server)),
        sanitized(&server.version)
    )?;
    match &server.guarantee {
        Some(guarantee) => {
            writeln!(out, "  Deployment  {} ({})", guarantee.deployment, guarantee.id)?;
            writeln!(out, "  Guarantee   {}", guarantee.promise)?;
            writeln!(out, "  Broken by   {}", guarantee.breaks)?;
        }
        None => writeln!(out, "  The guarantees of this server could not be determined.")?,
    }

    if !server.trials.is_empty() {
        writeln!(out)?;
    }
    for TrialReport { what, verdict, detail } in &server.trials {
        let padded = format!("{verdict:<11}");
        let verdict = match verdict.as_str() {
            "works" => paint.green(&padded),
            "fails" => paint.red(&padded),
            _ => paint.yellow(&padded),
        };
        writeln!(out, "  {verdict} {what:<18}  {}", sanitized(detail))?;
    }

    if server.findings.is_empty() {
        return writeln!(out, "\n{}", paint.green("No problems found on this server."));
    }
    for finding in &server.findings {
        let severity = match finding.severity.as_str() {
            "serious" => paint.red(&finding.severity),
            "warning" => paint.yellow(&finding.severity),
            _ => paint.green(&finding.severity),
        };
        writeln!(out, "\n{severity}: {} [{}]", sanitized(&finding.found), finding.id)?;
        writeln!(out, "  {}", finding.why)?;
        writeln!(out, "  {}", finding.remedy)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> DiagnosisReport {
        DiagnosisReport {
            server: "127.0.0.1:6379".to_owned(),
            version: "redis 7.0\u{1b}[2J".to_owned(),
            guarantee: Some(GuaranteeReport {
                id: "P1".to_owned(),
                deployment: "one server".to_owned(),
                promise: "something".to_owned(),
                breaks: "a restart".to_owned(),
            }),
            findings: vec![FindingReport {
                id: "eviction".to_owned(),
                severity: "serious".to_owned(),
                found: "it evicts".to_owned(),
                why: "Locks go.".to_owned(),
                remedy: "Do not.".to_owned(),
            }],
            trials: vec![TrialReport {
                what: "latch".to_owned(),
                verdict: "fails".to_owned(),
                detail: "no".to_owned(),
            }],
            acl_rule: None,
        }
    }

    fn printed(report: &DiagnosisReport, json: bool) -> String {
        let mut bytes = Vec::new();
        write_diagnoses(&mut bytes, std::slice::from_ref(report), json, Paint::new(false)).expect("memory");
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn text_has_the_finding_the_reason_and_the_remedy() {
        assert_eq!(
            printed(&report(), false),
            "127.0.0.1:6379 redis 7.0\\u{1b}[2J\n  Deployment  one server (P1)\n  Guarantee   something\n  Broken by   a restart\n\n  \
             fails       latch               no\n\n\
             serious: it evicts [eviction]\n  Locks go.\n  Do not.\n"
        );

        let mut good = report();
        good.findings.clear();
        assert!(printed(&good, false).ends_with("\nNo problems found on this server.\n"));
    }

    #[test]
    fn json_has_the_documented_fields_in_order() {
        assert_eq!(
            printed(&report(), true),
            "{\"servers\":[{\"server\":\"127.0.0.1:6379\",\"version\":\"redis 7.0\\u001b[2J\",\"guarantee\":{\"id\":\"P1\",\
             \"deployment\":\"one server\",\"promise\":\"something\",\"breaks\":\"a restart\"},\"findings\":[{\"id\":\"eviction\",\
             \"severity\":\"serious\",\"found\":\"it evicts\",\"why\":\"Locks go.\",\"remedy\":\"Do not.\"}],\
             \"trials\":[{\"what\":\"latch\",\"verdict\":\"fails\",\"detail\":\"no\"}]}]}\n"
        );
    }
}
