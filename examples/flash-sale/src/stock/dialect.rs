//! The SQL differences between the supported databases.

use super::StockError;
use sqlx::{AssertSqlSafe, SqlSafeStr, SqlStr};

/// The columns of `ticket_stock` that are added to the table if it lacks them, each with its definition.
pub(super) const ADDED_COLUMNS: [(&str, &str); 2] = [
    ("resets", "bigint not null default 0"),
    ("strategy", "varchar(16) not null default ''"),
];

/// A kind of database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// MySQL and MariaDB.
    MySql,
    /// PostgreSQL.
    Postgres,
    /// SQLite.
    Sqlite,
}

impl Dialect {
    /// Detects the dialect from the URL's scheme. The error omits the URL, which may contain a password.
    pub(super) fn of_url(url: &str) -> Result<Self, StockError> {
        let scheme = url.split(':').next().unwrap_or_default();
        match scheme {
            "sqlite" => Ok(Self::Sqlite),
            "mysql" | "mariadb" => Ok(Self::MySql),
            "postgres" | "postgresql" => Ok(Self::Postgres),
            _ => Err(StockError::Address(
                "it must begin with sqlite:, mysql://, mariadb:// or postgres://".to_owned(),
            )),
        }
    }

    /// The statement in this dialect. It must use `$1`, `$2`, .. once each and in this order.
    pub(super) fn adapt(self, statement: &'static str) -> SqlStr {
        if self != Self::MySql {
            return SqlStr::from_static(statement);
        }

        let mut adapted = String::with_capacity(statement.len());
        let mut rest = statement.chars().peekable();
        while let Some(letter) = rest.next() {
            if letter != '$' {
                adapted.push(letter);
                continue;
            }
            adapted.push('?');
            while rest.next_if(char::is_ascii_digit).is_some() {}
        }
        AssertSqlSafe(adapted).into_sql_str()
    }

    /// The statements that create missing tables.
    pub(super) fn tables(self) -> [String; 2] {
        let number = match self {
            Self::MySql => "bigint auto_increment primary key",
            Self::Postgres => "bigint generated always as identity primary key",
            Self::Sqlite => "integer primary key",
        };
        let fence = match self {
            Self::Postgres => "",
            Self::MySql | Self::Sqlite => ", fence bigint not null default 0",
        };

        [
            format!(
                "create table if not exists ticket_stock (
                    event varchar(64) not null primary key,
                    stock bigint not null,
                    remaining bigint not null,
                    version bigint not null default 0{fence}
                )"
            ),
            format!(
                "create table if not exists ticket_sale (
                    number {number},
                    event varchar(64) not null,
                    buyer varchar(64) not null,
                    token bigint not null,
                    sold_at timestamp not null default current_timestamp
                )"
            ),
        ]
    }

    /// The statement that inserts an event unless it exists.
    pub(super) fn insert_new(self) -> &'static str {
        match self {
            Self::MySql => "insert ignore into ticket_stock (event, stock, remaining) values (?, ?, ?)",
            _ => {
                "insert into ticket_stock (event, stock, remaining) values ($1, $2, $3) on conflict (event) do nothing"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Dialect;

    #[test]
    fn the_scheme_selects_the_dialect_and_errors_omit_the_url() {
        for (url, dialect) in [
            ("sqlite:/tmp/a.db", Dialect::Sqlite),
            ("mariadb://u:p@h/d", Dialect::MySql),
            ("mysql://h/d", Dialect::MySql),
            ("postgres://h/d", Dialect::Postgres),
        ] {
            assert_eq!(Dialect::of_url(url).expect(url), dialect);
        }

        let error = Dialect::of_url("oracle://user:hush@h").expect_err("not supported");
        assert!(!error.to_string().contains("hush"), "{error}");
    }

    #[test]
    fn mysql_counts_its_parameters_itself() {
        let statement = "update t set a = $1 where b = $12";
        assert_eq!(
            Dialect::MySql.adapt(statement).as_str(),
            "update t set a = ? where b = ?"
        );
        assert_eq!(Dialect::Sqlite.adapt(statement).as_str(), statement);
    }
}
