//! `lockkeeper man`: one page with every subcommand.

use super::{print_document, print_error};
use crate::arguments::{ACQUIRE_NOTES, ELECT_NOTES, LISTING_NOTES, RUN_NOTES, SCHEMA_NOTES, command, examples};
use crate::exit::{Exit, TABLE};
use clap_mangen::Man;
use std::io::{self, Write};

const ENVIRONMENT: &str = "\
  LOCKKEEPER_URL       the server's URL, if --url is not given
  LOCKKEEPER_PASSWORD  the server's password, if --password-file is not given
  LOCKKEEPER_HOLD      the text that acquire has printed, if --hold-file is
                       not given
  LOCKKEEPER_CONSOLE_PASSWORD
                       the console's password, if --console-password-file is
                       not given
  LOCKKEEPER_CONSOLE_TOKEN
                       the console's force-unlock token; by default each start
                       generates a new one
  PGHOST, PGUSER, ..   what a postgres:// URL leaves out, as in psql
  NO_COLOR             disables colour, unless it is empty";

pub(super) fn print() -> Exit {
    let mut page = Vec::new();
    match write_page(&mut page) {
        Ok(()) => print_document(&page),
        Err(problem) => {
            print_error(problem);
            Exit::Failure
        }
    }
}

fn write_page(page: &mut Vec<u8>) -> io::Result<()> {
    let mut root = command();
    root.build();

    let whole = Man::new(root.clone());
    whole.render_title(page)?;
    whole.render_name_section(page)?;
    whole.render_synopsis_section(page)?;
    whole.render_options_section(page)?;

    for subcommand in root.get_subcommands().filter(|one| one.get_name() != "help") {
        let name = format!("lockkeeper {}", subcommand.get_name());
        writeln!(page, ".SH \"{}\"", name.to_uppercase())?;
        write_text(
            page,
            &subcommand.get_about().map(ToString::to_string).unwrap_or_default(),
        )?;

        let part = Man::new(subcommand.clone().bin_name(&name).display_name(&name));
        part.render_synopsis_section(page)?;
        part.render_options_section(page)?;
        writeln!(page, ".SH EXAMPLES")?;
        write_text(page, &examples(subcommand.get_name()))?;

        let notes = match subcommand.get_name() {
            "run" => RUN_NOTES,
            "elect" => ELECT_NOTES,
            "acquire" => ACQUIRE_NOTES,
            "schema" => SCHEMA_NOTES,
            "ls" => LISTING_NOTES,
            #[cfg(feature = "console")]
            "console" => crate::arguments::CONSOLE_NOTES,
            _ => continue,
        };
        writeln!(page, ".SH NOTES")?;
        write_text(page, notes)?;
    }

    writeln!(page, ".SH ENVIRONMENT")?;
    write_text(page, ENVIRONMENT)?;
    writeln!(page, ".SH \"EXIT STATUS\"")?;
    write_text(page, TABLE.split_once('\n').map_or(TABLE, |(_, rows)| rows))
}

/// Writes text as roff. Paragraphs are filled, and indented lines keep their layout.
fn write_text(page: &mut Vec<u8>, text: &str) -> io::Result<()> {
    for paragraph in text.split("\n\n") {
        let is_table = paragraph.starts_with(' ');
        writeln!(page, "{}", if is_table { ".PP\n.nf" } else { ".PP" })?;
        for line in paragraph.lines() {
            // `\&` prevents roff from reading a leading dot or quote as a request.
            writeln!(page, "\\&{}", line.replace('\\', "\\e").replace('-', "\\-"))?;
        }
        if is_table {
            writeln!(page, ".fi")?;
        }
    }
    Ok(())
}
