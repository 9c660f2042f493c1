//! The attribute `#[test]` of the test kit. The kit's module `lanes` documents it.

use std::env;

use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::punctuated::Punctuated;
use syn::{Error, Ident, ItemFn, Meta, Token, parse_macro_input};

const USAGE: &str = "expected a lane (model, wire, stores, timed, long or packets), `LANE = values`, `on = table`, \
                     `worker`, `paused` or `multi_thread`";

/// Adds a function's rows to the table of tests.
#[proc_macro_attribute]
pub fn test(arguments: proc_macro::TokenStream, function: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let arguments = parse_macro_input!(arguments with Punctuated::<Meta, Token![,]>::parse_terminated);
    let function = parse_macro_input!(function as ItemFn);
    let registration = register(&arguments, &function).unwrap_or_else(Error::into_compile_error);

    // rust-analyzer offers to run a function only if it has the standard attribute.
    let case = quote!(#[cfg_attr(rust_analyzer, ::core::prelude::v1::test)] #function);
    if !has_basic_build() || !is_only_in_later_lanes(&arguments) {
        return quote!(#case #registration).into();
    }

    let lanes = quote!(::lockkeeper_testkit::lanes);
    let name = &function.sig.ident;
    let in_full_build = quote! {
        #[cfg(any(feature = "__full-tests", rust_analyzer))]
        #case

        #[cfg(feature = "__full-tests")]
        #registration

        #[cfg(not(feature = "__full-tests"))]
        #lanes::submit!(#lanes::UnbuiltCase { path: concat!(module_path!(), "::", stringify!(#name)) });
    };
    in_full_build.into()
}

/// Whether the library's unit tests or its `suite` are being compiled. Every other program is always built whole.
fn has_basic_build() -> bool {
    let variable = |name| env::var(name).unwrap_or_default();
    variable("CARGO_PKG_NAME") == "lockkeeper" && matches!(&*variable("CARGO_CRATE_NAME"), "lockkeeper" | "suite")
}

fn is_only_in_later_lanes(arguments: &Punctuated<Meta, Token![,]>) -> bool {
    let has = |word: &str| arguments.iter().any(|argument| argument.path().is_ident(word));
    ["stores", "timed", "long", "packets"].into_iter().any(has) && !["model", "wire", "on"].into_iter().any(has)
}

fn register(arguments: &Punctuated<Meta, Token![,]>, function: &ItemFn) -> syn::Result<TokenStream> {
    let lanes = quote!(::lockkeeper_testkit::lanes);
    let unsupported = function
        .attrs
        .iter()
        .find(|attribute| attribute.path().is_ident("ignore") || attribute.path().is_ident("should_panic"));
    if let Some(unknown) = unsupported {
        let advice = "put a slow test into a later lane, and check a panic with `lanes::panic_of`";
        return Err(Error::new_spanned(unknown, advice));
    }

    let name = &function.sig.ident;
    let is_set = |flag: &str| arguments.iter().any(|argument| argument.path().is_ident(flag));
    let runtime = match (is_set("paused"), is_set("multi_thread")) {
        (true, _) => quote!(Paused),
        (false, true) => quote!(MultiThread),
        (false, false) => quote!(CurrentThread),
    };

    let call = |values: TokenStream| match function.sig.asyncness {
        Some(_) => quote!(#lanes::Runtime::#runtime.block_on(::std::boxed::Box::pin(#name(#values)))),
        None => quote!(#name(#values)),
    };
    let alone = call(quote!());
    let with_value = call(quote!(value.into()));

    let path = quote!(concat!(module_path!(), "::", stringify!(#name)));
    if is_set("worker") {
        return Ok(quote!(#lanes::submit!(#lanes::Worker { path: #path, body: || #alone });));
    }

    let mut rows = Vec::new();
    for argument in arguments {
        let word = argument.path().require_ident()?.to_string();
        let lane = match word.as_str() {
            "paused" | "multi_thread" => continue,
            "on" => {
                let table = &argument.require_name_value()?.value;
                rows.push(quote!(rows.extend((#table).rows(#name));));
                continue;
            }
            "model" | "wire" | "stores" | "timed" | "long" | "packets" => word[..1].to_uppercase() + &word[1..],
            _ => return Err(Error::new_spanned(argument, USAGE)),
        };

        let lane = Ident::new(&lane, Span::call_site());
        rows.push(match argument {
            Meta::Path(_) => quote!(rows.push(#lanes::Row::only(#lanes::Lane::#lane, || #alone));),
            Meta::NameValue(assignment) => {
                let values = &assignment.value;
                quote!(rows.extend(#lanes::Row::each(#lanes::Lane::#lane, #values, |value| #with_value));)
            }
            Meta::List(_) => return Err(Error::new_spanned(argument, USAGE)),
        });
    }

    if rows.is_empty() {
        rows.push(quote!(rows.push(#lanes::Row::only(#lanes::Lane::Model, || #alone));));
    }

    Ok(quote! {
        #lanes::submit! {
            #lanes::Case {
                path: #path,
                add_rows: |rows| { #(#rows)* },
            }
        }
    })
}
