//! The explanation of each error code, in the order of the codes.

use super::Explanation;
use crate::code::Code;

macro_rules! explanation {
    ($rule:literal, $bad:literal, $good:literal, $why:literal) => {
        Explanation { rule: $rule, bad: $bad, good: $good, why: $why }
    };
}

/// The explanation of a code.
#[allow(clippy::too_many_lines, reason = "one flat list of texts")]
pub(super) fn of(code: Code) -> Explanation {
    match code {
        Code::Syntax => explanation!(
            "The source must follow the grammar of the language.",
            "global protocol P(role A, role B) {\n    hello() from A B;\n}",
            "global protocol P(role A, role B) {\n    hello() from A to B;\n}",
            "A file that cannot be parsed cannot be checked. All syntax errors in a file are reported together."
        ),
        Code::TooDeep => explanation!(
            "Blocks may be nested at most 200 deep in the source, and at most 400 deep after calls are inlined.",
            "global protocol P(role A, role B) { rec X { rec X { … 200 more … } } }",
            "global protocol P(role A, role B) {\n    do Q(A, B);\n}\n\naux global protocol Q(role A, role B) {\n    hello() from A to B;\n}",
            "The limit prevents a stack overflow in the checker."
        ),
        Code::Unsupported => explanation!(
            "Some constructs from other Scribble dialects are recognised but not supported: refinement types, nested and local protocols, `calls`, time (`timed`, `within`), other notations for indexed roles and `foreach`, `const`, `initiates`, `call … returning`, `transient`, arrows (`A -> B: M();`) and others. Each is reported once per file.",
            "global protocol P(role A, role B) {\n    amount(x: int{x > 0}) from A to B;\n}",
            "global protocol P(role A, role B) {\n    amount(int) from A to B;\n}",
            "Ignoring the construct would change the meaning of the protocol."
        ),
        Code::TooLarge => explanation!(
            "After inlining, a protocol may have at most 1,024 roles and 1,000,000 interactions. Inlining may take at most 4,000,000 steps per file, a program may import at most 1,000 modules, and a role's machine may have at most 1,000,000 states.",
            "aux global protocol Q(role A, role B, role C, role D, …) {\n    choice at A { do Q(B, A, C, D, …); } or { do Q(D, C, B, A, …); }\n}",
            "aux global protocol Q(role A, role B, role C, role D, …) {\n    rec X { choice at A { next() from A to B; continue X; } or { end() from A to B; } }\n}",
            "A call that permutes its roles is inlined once per ordering, and the number of orderings grows factorially."
        ),
        Code::AnnotationIgnored => explanation!(
            "Annotations (`@\"…\"`) are parsed but ignored by both the checker and the runtime. This is a note, not an error.",
            "global protocol P(role A, role B) {\n    pay(n: int) from A to B; @\"n > 0\"\n}",
            "global protocol P(role A, role B) {\n    pay(n: int) from A to B; // A's worker checks that n > 0\n}",
            "The condition in the annotation is not enforced, so the worker must check it."
        ),
        Code::UnknownRole => explanation!(
            "Every role that a protocol uses must be declared in its role list.",
            "global protocol P(role A, role B) {\n    hello() from A to C;\n}",
            "global protocol P(role A, role B, role C) {\n    hello() from A to B, C;\n}",
            "No worker is started for an undeclared or misspelt role."
        ),
        Code::UnknownRecursion => explanation!(
            "`continue X` must be inside `rec X { … }`.",
            "global protocol P(role A, role B) {\n    rec X { hello() from A to B; continue Y; }\n}",
            "global protocol P(role A, role B) {\n    rec X { hello() from A to B; continue X; }\n}",
            "Otherwise there is no loop to continue."
        ),
        Code::UnknownProtocol => explanation!(
            "`do` must name a protocol in the same file, or an imported one as `module.Name` or `Alias.Name`.",
            "module shop;\nimport bank.Payment;\n\nglobal protocol Shop(role A, role B) {\n    do Pay(A, B);\n}",
            "module shop;\nimport bank.Payment as Bank;\n\nglobal protocol Shop(role A, role B) {\n    do Bank.Pay(A, B);\n}",
            "Imported names are always qualified, so that two modules can use the same name."
        ),
        Code::UnknownType => explanation!(
            "In a file with a `module` line, every payload type should be declared with `type` or `data`, or be a parameter of the protocol. An undeclared type is a warning, reported once per file, and an error with `--strict`.",
            "module shop;\n\nglobal protocol P(role A, role B) {\n    order(Pizza) from A to B;\n}",
            "module shop;\n\ntype <rust> \"shop::Pizza\" from \"shop\" as Pizza;\n\nglobal protocol P(role A, role B) {\n    order(Pizza) from A to B;\n}",
            "Sender and receiver must agree on the type. Files without a `module` line may use any type name."
        ),
        Code::DeclaredTwice => explanation!(
            "A name may be declared only once: a protocol or type per module, a role or parameter per protocol, and a receiver per message.",
            "global protocol P(role A, role A) {\n    hello() from A to A;\n}",
            "global protocol P(role A, role B) {\n    hello() from A to B;\n}",
            "A duplicate name is ambiguous."
        ),
        Code::RoleArguments => explanation!(
            "`do` must pass a distinct role for each role of the called protocol.",
            "global protocol P(role A, role B) {\n    do Q(A, A);\n}\n\naux global protocol Q(role C, role D) {\n    hello() from C to D;\n}",
            "global protocol P(role A, role B) {\n    do Q(A, B);\n}\n\naux global protocol Q(role C, role D) {\n    hello() from C to D;\n}",
            "A role that is passed twice would send messages to itself."
        ),
        Code::Arguments => explanation!(
            "`do` must pass one argument in `<…>` for each parameter: a message for `sig`, and a type for `type` or `data`.",
            "global protocol P(role A, role B) {\n    do Q<hello(), bye()>(A, B);\n}\n\naux global protocol Q<sig M>(role A, role B) {\n    M from A to B;\n}",
            "global protocol P(role A, role B) {\n    do Q<hello()>(A, B);\n}\n\naux global protocol Q<sig M>(role A, role B) {\n    M from A to B;\n}",
            "The call cannot be inlined unless arguments and parameters match."
        ),
        Code::SelfMessage => explanation!(
            "A role must not send or connect to itself.",
            "global protocol P(role A, role B) {\n    note() from A to A;\n    hello() from A to B;\n}",
            "global protocol P(role A, role B) {\n    hello() from A to B;\n}",
            "Channels exist only between different roles. Keep the value in the worker's state instead."
        ),
        Code::ModuleName => explanation!(
            "The last part of a module's name should match its file name without the extension. A mismatch is a warning, and an error if the module is imported or with `--strict`.",
            "// in the file shop.scr\nmodule booking;",
            "// in the file booking.scr\nmodule booking;",
            "Imports locate a module's file by its name."
        ),
        Code::ImportNotFound => explanation!(
            "An imported module `a.b.C` must be a readable file `a/b/C.scr`. It is looked up in the directory that contains the importing module's own path, and then in each include directory (`-I`).",
            "module shop.Order;\nimport bank.Payment;   // there is no bank/Payment.scr",
            "module shop.Order;\nimport bank.Payment;   // bank/Payment.scr is beside shop/",
            "Protocols and types from a missing module cannot be resolved."
        ),
        Code::ImportClash => explanation!(
            "An import or its alias must not reuse the name of the current module or of another import.",
            "module shop;\nimport bank.Payment as shop;",
            "module shop;\nimport bank.Payment as bank;",
            "Qualified names would be ambiguous."
        ),
        Code::UnknownMessage => explanation!(
            "In a module that declares message signatures (`sig`), a message without parentheses must be a declared signature or a parameter of the protocol.",
            "module shop;\nsig <rust> \"Order\" from \"shop\" as Order;\n\nglobal protocol P(role A, role B) {\n    Ordr from A to B;\n}",
            "module shop;\nsig <rust> \"Order\" from \"shop\" as Order;\n\nglobal protocol P(role A, role B) {\n    Order from A to B;\n}",
            "A misspelt signature would otherwise become a different message, without a payload."
        ),
        Code::FamilySize => explanation!(
            "A family has at least one member. Its size is fixed in the source, or given with `--size NAME=N` or `count`. Families that share a size parameter have the same size.",
            "global protocol P(role A, role W[0]) {\n    job() from A to W[*];\n}",
            "global protocol P(role A, role W[N]) {\n    job() from A to W[*];\n}",
            "A protocol is expanded, checked and run at one size of each family."
        ),
        Code::Index => explanation!(
            "Members of a family, and only they, have an index from 1 to the size. A quorum is between 1 and the number of senders. Expressions use numbers, size parameters and the indices of enclosing blocks.",
            "global protocol P(role W[N]) {\n    foreach i in 1..N { token() from W[i] to W[i+1]; }\n}",
            "global protocol P(role W[N]) {\n    foreach i in 1..N-1 { token() from W[i] to W[i+1]; }\n}",
            "No worker exists for an index that is out of range."
        ),
        Code::UnusedRole => explanation!(
            "Every declared role must send, receive or choose.",
            "global protocol P(role A, role B, role C) {\n    hello() from A to B;\n}",
            "global protocol P(role A, role B) {\n    hello() from A to B;\n}",
            "Its worker would be started with nothing to do."
        ),
        Code::NotEnabled => explanation!(
            "In a branch, only the choosing role may act first. Every other role must receive a message in that branch before it acts. With `--complete`, a role that behaves identically in all branches is exempt.",
            "choice at A {\n    x() from A to B;\n    y() from C to B;\n    z() from A to C;\n} or {\n    v() from A to B;\n    w() from A to C;\n}",
            "choice at A {\n    x() from A to B;\n    z() from A to C;\n    y() from C to B;\n} or {\n    v() from A to B;\n    w() from A to C;\n}",
            "A role that has received nothing cannot know which branch was chosen, and may act on the wrong one."
        ),
        Code::InconsistentChoice => explanation!(
            "A role must learn of a choice from the same peer in every branch in which it takes part. With `--complete`, different peers are accepted if the role can still identify the branch.",
            "choice at A {\n    x() from A to B;\n    y() from B to C;\n} or {\n    v() from A to B;\n    w() from A to C;\n}",
            "choice at A {\n    x() from A to B;\n    y() from B to C;\n} or {\n    v() from A to B;\n    w() from B to C;\n}",
            "The role would have to wait for several peers at once, and their messages can arrive in any order."
        ),
        Code::EmptyBranch => explanation!(
            "A branch without messages is dropped, so the role must choose one of the others. This is a warning.",
            "choice at A {\n    more() from A to B;\n} or {\n}",
            "choice at A {\n    more() from A to B;\n} or {\n    enough() from A to B;\n}",
            "The other roles could not detect that the empty branch was chosen. Add a message that tells them."
        ),
        Code::Connection => explanation!(
            "In an `explicit` protocol, two roles must connect exactly once before they exchange messages, and may disconnect only once afterwards. In other protocols, all roles start connected.",
            "explicit global protocol P(role A, role B) {\n    hello() from A to B;\n}",
            "explicit global protocol P(role A, role B) {\n    connect A to B;\n    hello() from A to B;\n    disconnect A and B;\n}",
            "A message cannot be delivered without a connection."
        ),
        Code::CrashBranch => explanation!(
            "A branch that starts with `crash() from A to B;` handles the permanent crash of the choosing role `A`. `A` must not be `reliable`, and another branch must describe its normal behaviour. Later in the branch, `crash() from A to C;` means that `C` also detects the crash.",
            "global protocol P(reliable role A, reliable role B) {\n    choice at A { hello() from A to B; } or { crash() from A to B; }\n}",
            "global protocol P(role A, reliable role B) {\n    choice at A { hello() from A to B; } or { crash() from A to B; }\n}",
            "`crash` is not a message. It stands for the receiver's detection of a failure, so it is valid only in these positions."
        ),
        Code::CrashUnhandled => explanation!(
            "In a protocol with `reliable` roles or `crash` branches, a role that waits for an unreliable peer must handle that peer's crash.",
            "global protocol P(role A, reliable role B) {\n    hello() from A to B;\n    choice at A { bye() from A to B; } or { crash() from A to B; }\n}",
            "global protocol P(role A, reliable role B) {\n    choice at A {\n        hello() from A to B;\n        choice at A { bye() from A to B; } or { crash() from A to B; }\n    } or {\n        crash() from A to B;\n    }\n}",
            "A crashed role sends nothing, so the receiver would wait forever."
        ),
        Code::CrashedActs => explanation!(
            "A role must not send in or after a branch that handles its crash. Messages sent to it there are lost.",
            "global protocol P(role A, reliable role B) {\n    choice at A {\n        hello() from A to B;\n    } or {\n        crash() from A to B;\n    }\n    bye() from A to B;\n}",
            "global protocol P(role A, reliable role B) {\n    choice at A {\n        hello() from A to B;\n        choice at A { bye() from A to B; } or { crash() from A to B; }\n    } or {\n        crash() from A to B;\n    }\n}",
            "The message would never be sent, so its receiver would wait forever."
        ),
        Code::LeavesPar => explanation!(
            "A part of a `par` must not continue a loop that encloses the `par`. Put the loop inside the part, or the `continue` after the `par`.",
            "global protocol P(role A, role B, role C) {\n    rec X {\n        par { a() from A to B; continue X; } and { b() from A to C; }\n    }\n}",
            "global protocol P(role A, role B, role C) {\n    rec X {\n        par { a() from A to B; } and { b() from A to C; }\n        continue X;\n    }\n}",
            "The other parts would still be running when the loop restarts, and would accumulate with every round."
        ),
        Code::AmbiguousPar => explanation!(
            "Two parts of a `par` must not use the same label between the same sender and receiver.",
            "par { a() from A to B; b() from B to A; } and { a() from A to B; c() from B to A; }",
            "par { a1() from A to B; b() from B to A; } and { a2() from A to B; c() from B to A; }",
            "The parts run concurrently, so the receiver could not tell which part a message belongs to."
        ),
        Code::RuntimeBranch => explanation!(
            "Rekindle runs a branch marked `after`, `on failure` or `on signal` on behalf of the choosing role. That role must therefore not receive or choose again until it ends or starts its next loop iteration. A choice has at most one branch for each trigger. The messages of an `after` branch have no payload.",
            "global protocol P(role A, role B) {\n    choice at A { ok() from A to B; }\n    or after 5s { late() from A to B; ack() from B to A; }\n}",
            "global protocol P(role A, role B) {\n    choice at A { ok() from A to B; }\n    or after 5s { late() from A to B; }\n}",
            "The runtime acts in place of the role. It can send for the role, but it cannot compute, choose or handle a reply."
        ),
        Code::OnDemand => explanation!(
            "The first action of an on-demand role is a receive.",
            "global protocol P(role A on demand, role B) {\n    hello() from A to B;\n}",
            "global protocol P(role A, role B on demand) {\n    hello() from A to B;\n}",
            "An on-demand role starts with its first message, so one that sends first would never start."
        ),
        Code::Unreachable => explanation!(
            "No statement may follow a `continue`, or a loop or choice that may still repeat. The rule applies per role: a role that takes no part in the loop may act after it.",
            "rec X {\n    choice at A {\n        more() from A to B;\n        continue X;\n    } or {\n        stop() from A to B;\n    }\n    bye() from B to A;\n}",
            "rec X {\n    choice at A {\n        more() from A to B;\n        continue X;\n    } or {\n        stop() from A to B;\n        bye() from B to A;\n    }\n}",
            "The statement would either never run, or run once for every round after the loop has finished."
        ),
        Code::PayloadConflict => explanation!(
            "Where a role can receive one of several messages from a peer, messages with the same label must have the same payload types.",
            "choice at A { answer(Count) from A to B; } or { answer(Text) from A to B; }",
            "choice at A { count(Count) from A to B; } or { text(Text) from A to B; }",
            "The receiver identifies a message only by its label."
        ),
        Code::StuckMessage => explanation!(
            "A receiver must be able to accept every message that can reach it in its current state.",
            "choice at A {\n    go() from A to B;\n    x() from B to A;\n} or {\n    go() from A to B;\n    y() from B to A;\n}",
            "choice at A {\n    left() from A to B;\n    x() from B to A;\n} or {\n    right() from A to B;\n    y() from B to A;\n}",
            "Branches that start with the same message cannot be distinguished, so two roles may follow different branches. One of them then receives a message that it does not expect."
        ),
        Code::Deadlock => explanation!(
            "Roles must not wait for each other in a cycle.",
            "choice at A {\n    x() from A to B, C;\n    y() from B to C;\n} or {\n    x() from A to B, C;\n    y() from C to B;\n}",
            "choice at A {\n    x1() from A to B, C;\n    y() from B to C;\n} or {\n    x2() from A to B, C;\n    y() from C to B;\n}",
            "This is a deadlock: each role waits forever for a message that the other never sends."
        ),
        Code::OrphanMessage => explanation!(
            "A role must receive all messages sent to it before it finishes.",
            "choice at A {\n    x() from A to B;\n} or {\n    x() from A to B;\n    y() from A to B;\n}",
            "choice at A {\n    x() from A to B;\n} or {\n    x2() from A to B;\n    y() from A to B;\n}",
            "The remaining message would be lost without any error."
        ),
        Code::UnfinishedRole => explanation!(
            "When no further event is possible, every role must be in a final state.",
            "choice at A {\n    x() from A to B;\n    y() from A to C;\n} or {\n    x() from A to C;\n}",
            "choice at A {\n    x() from A to B;\n    y() from A to C;\n} or {\n    z() from A to B;\n    x() from A to C;\n}",
            "A role that is not told about the choice waits forever, so the session never completes."
        ),
        Code::RoleProgress => explanation!(
            "An unfinished role must not wait forever while other roles keep running. Without `--fair`, this must hold even if a choice in a loop always takes the same branch.",
            "rec X {\n    choice at A {\n        x() from A to B;\n        continue X;\n    } or {\n        y() from A to B;\n        z() from A to C;\n        continue X;\n    }\n}",
            "rec X {\n    choice at A {\n        x() from A to B;\n        w() from A to C;\n        continue X;\n    } or {\n        y() from A to B;\n        z() from A to C;\n        continue X;\n    }\n}",
            "The role can starve, and it cannot distinguish that from a failure."
        ),
        Code::EventualReception => explanation!(
            "Every message that is sent must eventually be received.",
            "start() from A to B;\nchoice at B {\n    rec X { tick() from B to C; continue X; }\n} or {\n    stop() from B to C;\n}\nresult() from A to C;",
            "start() from A to B;\nchoice at B {\n    tick() from B to C;\n} or {\n    stop() from B to C;\n}\nresult() from A to C;",
            "The message would never be processed, and would have to be retained forever."
        ),
        Code::NotProved => explanation!(
            "The safety and progress checks explore the combined states of all roles. They stop after 500,000 configurations, or 100,000 when checking unfair choices.",
            "one protocol of many roles that choose independently and then meet",
            "several protocols of few roles, or roles that do not depend on each other",
            "A protocol is reported as valid only if the search completes."
        ),
        Code::NotRunnable => explanation!(
            "Explicit connections, `wrap` and delegation can be checked but not executed. Quorums, `crash` branches, branches that the runtime takes and on-demand roles are executed only by apps.",
            "explicit global protocol P(role A, role B) {\n    connect A to B;\n    hello() from A to B;\n}",
            "global protocol P(role A, role B) {\n    hello() from A to B;\n}",
            "Ignoring them at run time would execute a different protocol from the one that was checked."
        ),
        Code::NoSuchProtocol => explanation!(
            "The protocol to run or project must exist. It must be selected by name unless the module has exactly one protocol that is not `aux`.",
            "rekindle protocol project two.scr --role A",
            "rekindle protocol project two.scr --protocol P --role A",
            "With several protocols, there is no default."
        ),
    }
}
