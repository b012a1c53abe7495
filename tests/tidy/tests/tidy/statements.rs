//! Checks that a statement declares one thing, so that code reads from top to bottom.

use std::fs;

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{Expr, Local, Pat, PatIdent};

/// Lines of a file on which a statement declares several things.
#[derive(Default)]
struct Crowded(Vec<usize>);

impl Visit<'_> for Crowded {
    fn visit_local(&mut self, local: &Local) {
        if declares_several(local) {
            self.0.push(local.span().start().line);
        }
        visit::visit_local(self, local);
    }
}

/// Whether it is `let (a, b) = (x, y);`, and could be two statements: `y` is not about another `a`.
fn declares_several(local: &Local) -> bool {
    let (Pat::Tuple(names), Some(init)) = (&local.pat, &local.init) else { return false };
    let Expr::Tuple(values) = &*init.expr else { return false };
    let mut before = Names::default();
    for (name, value) in names.elems.iter().zip(&values.elems) {
        if before.are_in(value.to_token_stream()) {
            return false;
        }
        before.visit_pat(name);
    }
    init.diverge.is_none() && names.elems.len() == values.elems.len()
}

/// Names that a pattern declares.
#[derive(Default)]
struct Names(Vec<String>);

impl Visit<'_> for Names {
    fn visit_pat_ident(&mut self, name: &PatIdent) {
        self.0.push(name.ident.to_string());
        visit::visit_pat_ident(self, name);
    }
}

impl Names {
    fn are_in(&self, tokens: TokenStream) -> bool {
        tokens.into_iter().any(|token| match token {
            TokenTree::Group(group) => self.are_in(group.stream()),
            // A format string may have a name in it.
            TokenTree::Literal(text) => self.0.iter().any(|name| text.to_string().contains(&format!("{{{name}"))),
            TokenTree::Ident(name) => self.0.iter().any(|known| name == known),
            TokenTree::Punct(_) => false,
        })
    }
}

#[test]
fn a_statement_declares_one_thing() {
    let mut found = Vec::new();
    for file in weft_tidy::files().into_iter().filter(|file| file.extension().is_some_and(|kind| kind == "rs")) {
        let text = fs::read_to_string(weft_tidy::root().join(&file)).expect("the file can be read");
        let mut crowded = Crowded::default();
        crowded.visit_file(&syn::parse_file(&text).expect("the file compiles"));
        found.extend(crowded.0.iter().map(|line| format!("{}:{line}", file.display())));
    }
    assert!(found.is_empty(), "write one declaration a statement:\n{}", found.join("\n"));
}
