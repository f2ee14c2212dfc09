//! Defines and loads `Program`, a protocol source with everything that it imports, parsed and with its names resolved.

mod families;
mod imports;
mod names;
mod participation;
mod patches;
mod scope;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::diagnostics::{Diagnostic, Report, Severity, SourceFile, Span};
use crate::syntax::ast::{Module, Protocol, Size};
use crate::syntax::names::Names;

pub(crate) use participation::Participation;
use patches::Patching;
pub(crate) use scope::{DeclarationId, ProtocolId, Scope};

/// A set of modules whose names all resolve.
#[derive(Clone, Debug)]
pub struct Program {
    pub(crate) names: Names,
    pub(crate) modules: Vec<Module>,
    pub(crate) scopes: Vec<Scope>,
    sources: Vec<SourceFile>,
    include: Vec<String>,
    dialect: Dialect,
    /// Warnings and notes about names.
    warnings: Vec<Diagnostic>,
    should_continue: ContinueCheck,
    /// By the name of a family or of a size parameter.
    pub(crate) sizes: BTreeMap<String, u16>,
    patching: Patching,
    /// The roles and families that are known to have code.
    pub(crate) roles_with_code: Vec<String>,
    /// The roles whose messages clients send, besides those that the protocol declares `external`.
    pub(crate) external_roles: Vec<String>,
    /// The label of prompts, set if the protocols are adapted to the external roles.
    pub(crate) prompt: Option<crate::syntax::names::Name>,
}

/// Returns whether the caller still needs the result of the running check.
#[derive(Clone)]
struct ContinueCheck(Arc<dyn Fn() -> bool + Send + Sync>);

impl fmt::Debug for ContinueCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Demand")
    }
}

/// How strictly sources are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Accepts files as found in the wild: a module's name may differ from its file's, and payload types need not be
    /// declared.
    #[default]
    Lenient,
    /// Follows scribble-java: both are errors, and findings that follow from others are reported too.
    Strict,
}

impl Dialect {
    /// The severity of a construct that other tools reject, although it can be understood.
    fn severity(self) -> Severity {
        match self {
            Dialect::Lenient => Severity::Warning,
            Dialect::Strict => Severity::Error,
        }
    }
}

/// A protocol of the main source, as listed by [`Program::protocols`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolSummary {
    /// Its simple name.
    pub name: String,
    /// Whether it is only to be called by `do`.
    pub aux: bool,
    /// Its roles in the order of declaration.
    pub roles: Vec<String>,
    /// The roles that it declares `external`.
    pub external: Vec<String>,
}

/// A role family, as listed by [`Program::families`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredFamily {
    pub name: String,
    pub size: DeclaredSize,
}

/// The contents of the brackets in `role W[…]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeclaredSize {
    Fixed(u16),
    /// Families with the same parameter have the same size.
    Parameter(String),
}

/// Parses `main` and whatever it imports, and resolves every name.
///
/// `read` returns the text of a path, or `None` where there is no such file; it is the only I/O. Imports are looked up
/// from the directory above the module's path, then in each directory of `include`. The error holds every finding of
/// the first stage that has any: syntax errors, then name errors.
pub fn load(main: &str, include: &[String], read: &mut dyn FnMut(&str) -> Option<String>) -> Result<Program, Report> {
    load_as(Dialect::default(), main, include, read)
}

/// Like [`load`], in a dialect.
pub fn load_as(
    dialect: Dialect,
    main: &str,
    include: &[String],
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> Result<Program, Report> {
    let mut loader = imports::Loader::new(include, read);
    loader.main(main);
    let imports::Loaded { names, sources, modules, links, syntax, imports } = loader.finish();
    if !syntax.is_empty() {
        return Err(Report { diagnostics: syntax, sources });
    }
    let mut findings = imports;
    let scopes = scope::build(&modules, &links, &names, &mut findings);
    let mut program = Program {
        names,
        modules,
        scopes,
        sources,
        include: include.to_vec(),
        dialect,
        warnings: Vec::new(),
        should_continue: ContinueCheck(Arc::new(|| true)),
        sizes: BTreeMap::new(),
        patching: Patching::Off(BTreeSet::new()),
        roles_with_code: Vec::new(),
        external_roles: Vec::new(),
        prompt: None,
    };
    names::check(&program, &links, &mut findings);
    findings.sort_by_key(|finding| finding.span);
    findings.dedup();
    if findings.iter().any(|finding| finding.severity == Severity::Error) {
        return Err(Report::new(findings, program.sources));
    }
    program.warnings = findings;
    Ok(program)
}

impl Program {
    /// The protocols of the main source, in the order of the text.
    pub fn protocols(&self) -> impl Iterator<Item = ProtocolSummary> + '_ {
        self.main().protocols.iter().map(|protocol| ProtocolSummary {
            name: self.names.text(protocol.name.name).to_owned(),
            aux: protocol.aux,
            roles: protocol.roles.iter().map(|role| self.names.text(role.public.name).to_owned()).collect(),
            external: self.declared_external(protocol).map(str::to_owned).collect(),
        })
    }

    pub(crate) fn declared_external<'a>(&'a self, protocol: &'a Protocol) -> impl Iterator<Item = &'a str> {
        protocol.roles.iter().filter(|role| role.is_external).map(|role| self.names.text(role.public.name))
    }

    /// The families of the protocol of that name, or of the only one that is not `aux`. Empty if there is no such protocol.
    pub fn families(&self, protocol: Option<&str>) -> Vec<DeclaredFamily> {
        let roles = self.choose(protocol).map_or(&[][..], |id| &self.protocol(id).roles);
        let families = roles.iter().filter_map(|role| {
            let size = match role.size? {
                Size::Fixed(size, _) => DeclaredSize::Fixed(u16::try_from(size).unwrap_or(u16::MAX)),
                Size::Parameter(name) => DeclaredSize::Parameter(self.names.text(name.name).to_owned()),
            };
            Some(DeclaredFamily { name: self.names.text(role.public.name).to_owned(), size })
        });
        families.collect()
    }

    /// Checks, compiles, projects and draws at these sizes from now on. A key names a family or a size parameter.
    #[must_use]
    pub fn with_sizes(self, sizes: BTreeMap<String, u16>) -> Self {
        Program { sizes, ..self }
    }

    /// Also rejects the runtime-taken branches after which the code of these roles or families could not continue.
    #[must_use]
    pub fn with_code_for(self, roles_with_code: Vec<String>) -> Self {
        Program { roles_with_code, ..self }
    }

    /// Declares external roles besides those of the protocol. [`Program::compile_network`] lets them send unprompted, and
    /// does not require that they learn of choices.
    #[must_use]
    pub fn with_external(self, external_roles: Vec<String>) -> Self {
        Program { external_roles, ..self }
    }

    /// The sizes set by [`Program::with_sizes`].
    pub fn sizes(&self) -> &BTreeMap<String, u16> {
        &self.sizes
    }

    /// The sources, in the order in which they were loaded; the main one is the first.
    pub fn sources(&self) -> &[SourceFile] {
        &self.sources
    }

    /// Warnings and notes from name resolution.
    pub fn warnings(&self) -> Report {
        self.report(self.warnings.clone())
    }

    /// Calls `lasts` between the steps of every later check. Once it returns `false`, checking stops and the result is
    /// meaningless.
    #[must_use]
    pub fn with_continue_check(self, lasts: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Program { should_continue: ContinueCheck(Arc::new(lasts)), ..self }
    }

    /// Fails if the caller no longer needs the result.
    pub(crate) fn ensure_not_cancelled(&self) -> Result<(), Vec<Diagnostic>> {
        if (self.should_continue.0)() { Ok(()) } else { Err(Vec::new()) }
    }

    /// The same program with another text for each of its [sources](Program::sources), if it still loads.
    pub(crate) fn with_texts(&self, texts: &[String]) -> Option<Program> {
        let mut read = |path: &str| texts.get(self.sources.iter().position(|source| source.path == path)?).cloned();
        let Program { names, modules, scopes, sources, warnings, .. } =
            load_as(self.dialect, &self.sources.first()?.path, &self.include, &mut read).ok()?;
        Some(Program { names, modules, scopes, sources, warnings, ..self.clone() })
    }

    pub(crate) fn dialect(&self) -> Dialect {
        self.dialect
    }

    pub(crate) fn report(&self, diagnostics: Vec<Diagnostic>) -> Report {
        Report::new(diagnostics, self.sources.clone())
    }

    /// Whether the source at `span` is a `do`.
    pub(crate) fn is_call(&self, span: Span) -> bool {
        let text = self.sources.get(span.file as usize).and_then(|source| source.text.get(span.start as usize..));
        text.is_some_and(|text| text.starts_with("do") && text[2..].starts_with(char::is_whitespace))
    }

    /// The source text at `span`.
    pub(crate) fn text_at(&self, span: Span) -> &str {
        let text = self.sources.get(span.file as usize).map_or("", |source| source.text.as_str());
        text.get(span.start as usize..span.end as usize).unwrap_or_default()
    }

    pub(crate) fn main(&self) -> &Module {
        &self.modules[0]
    }

    pub(crate) fn protocol(&self, id: ProtocolId) -> &Protocol {
        &self.modules[id.module].protocols[id.index]
    }
}
