//! `lockkeeper doctor`: runs the library's diagnosis of a deployment, and prints it.
//!
//! The most severe finding determines the exit code.

use std::io;

use lockkeeper::doctor::{Diagnosis, Severity};

use super::exit_for_output;
use super::server::{resolve, run_request, settings};
use crate::arguments::DoctorArguments;
use crate::exit::Exit;
use crate::output::{DiagnosisReport, FindingReport, GuaranteeReport, Paint, TrialReport, write_diagnoses};

pub(super) fn doctor(arguments: &DoctorArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server,
        Err(exit) => return exit,
    };
    let diagnoses = match run_request(settings(&server).diagnose(server.url.reveal(), Some(&arguments.name))) {
        Ok(diagnoses) => diagnoses,
        Err(exit) => return exit,
    };

    let reports: Vec<_> = diagnoses.iter().map(report).collect();
    let out = &mut io::stdout().lock();
    match exit_for_output(write_diagnoses(out, &reports, arguments.json, Paint::for_output())) {
        Exit::Success => verdict(&diagnoses),
        failed => failed,
    }
}

fn verdict(diagnoses: &[Diagnosis]) -> Exit {
    match diagnoses.iter().filter_map(Diagnosis::worst).max() {
        Some(Severity::Serious) => Exit::Broken,
        Some(Severity::Warning) => Exit::Weakened,
        _ => Exit::Success,
    }
}

fn report(diagnosis: &Diagnosis) -> DiagnosisReport {
    let guarantee = diagnosis.guarantee.map(|guarantee| GuaranteeReport {
        id: guarantee.id.to_owned(),
        deployment: guarantee.deployment.to_owned(),
        promise: guarantee.promise.to_owned(),
        breaks: guarantee.breaks.to_owned(),
    });
    let findings = diagnosis.findings.iter().map(|finding| FindingReport {
        id: finding.id.to_owned(),
        severity: finding.severity.as_str().to_owned(),
        found: finding.found.clone(),
        why: finding.why.clone(),
        remedy: finding.remedy.clone(),
    });
    let trials = diagnosis.trials.iter().map(|trial| TrialReport {
        what: trial.what.to_owned(),
        verdict: trial.verdict.as_str().to_owned(),
        detail: trial.detail.clone(),
    });

    DiagnosisReport {
        server: diagnosis.server.clone(),
        version: diagnosis.version.clone(),
        guarantee,
        findings: findings.collect(),
        trials: trials.collect(),
        acl_rule: diagnosis.acl_rule.clone(),
    }
}
