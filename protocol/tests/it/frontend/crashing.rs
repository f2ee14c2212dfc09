//! Protocols with permanent crashes: which are accepted, and why the others are not.
//!
//! The benchmark is the 22 examples of Teatrino, the tool that the `crash` branches come from. These are our own
//! protocols with the same shapes, in the same order: the same roles are reliable, choose, and are notified of a crash.

use rekindle_protocol::CheckOptions;
use rekindle_protocol::code::Code;
use rekindle_protocol::diagnostics::Severity;

use super::load;

/// The expected result for a protocol.
enum Verdict {
    Valid,
    /// Rejected with this code, for the given reason.
    Refused(Code, &'static str),
}

use Verdict::{Refused, Valid};

/// A role is never notified of another's crash, and behaves the same either way. The complete check could prove that
/// correct, but is not defined for crashes.
const UNTOLD: &str = "does the same whether the other one has crashed or not, and is not told";

struct Shape {
    name: &'static str,
    text: &'static str,
    verdict: Verdict,
}

const SHAPES: [Shape; 22] = [
    Shape {
        name: "a draft",
        verdict: Refused(Code::Syntax, "a branch stops in the middle of a word: Teatrino does not read it either"),
        text: "(reliable role Probe, role Relay, reliable role Store) {
            sample() from Probe to Relay;
            choice at Relay { sample() from Relay to Store; seen() from Store to Probe; } or { crash from }
        }",
    },
    Shape {
        name: "a reader at a desk",
        verdict: Valid,
        text: "(reliable role Stack, role Reader, reliable role Desk) {
            open() from Stack to Desk;
            choice at Reader {
                wish() from Reader to Desk; wish() from Desk to Stack;
                book(Text) from Stack to Desk; book(Text) from Desk to Reader;
            } or { crash from Reader to Desk; nobody() from Desk to Stack; }
        }",
    },
    Shape {
        name: "a diary",
        verdict: Valid,
        text: "(role Author, reliable role Diary) {
            rec Day {
                choice at Author { note(Text) from Author to Diary; continue Day; }
                or { look() from Author to Diary; page(Text) from Diary to Author; continue Day; }
                or { crash from Author to Diary; }
            }
        }",
    },
    Shape {
        name: "two who toss a ball, both reliable",
        verdict: Valid,
        text: "(reliable role Left, reliable role Right) {
            rec Toss { there() from Left to Right; back() from Right to Left; continue Toss; }
        }",
    },
    Shape {
        name: "two who toss a ball, neither reliable",
        verdict: Valid,
        text: "(role Left, role Right) {
            rec Toss {
                choice at Left {
                    there() from Left to Right;
                    choice at Right { back() from Right to Left; continue Toss; } or { crash from Right to Left; }
                } or { crash from Left to Right; }
            }
        }",
    },
    Shape {
        name: "a till, both reliable",
        verdict: Valid,
        text: "(reliable role Guest, reliable role Till) {
            rec Bill {
                next() from Guest to Till;
                choice at Guest {
                    price(Int) from Guest to Till; tip(Int) from Guest to Till; sum(Int) from Till to Guest; continue Bill;
                } or { done() from Guest to Till; bye() from Till to Guest; }
            }
        }",
    },
    Shape {
        name: "a till, neither reliable",
        verdict: Valid,
        text: "(role Guest, role Till) {
            rec Bill {
                choice at Guest {
                    next() from Guest to Till;
                    choice at Guest {
                        price(Int) from Guest to Till;
                        choice at Guest {
                            tip(Int) from Guest to Till;
                            choice at Till { sum(Int) from Till to Guest; continue Bill; } or { crash from Till to Guest; }
                        } or { crash from Guest to Till; }
                    } or {
                        done() from Guest to Till;
                        choice at Till { bye() from Till to Guest; } or { crash from Till to Guest; }
                    } or { crash from Guest to Till; }
                } or { crash from Guest to Till; }
            }
        }",
    },
    Shape {
        name: "two who share a flat, all reliable",
        verdict: Valid,
        text: "(reliable role Ann, reliable role Ben, reliable role Agent) {
            address(Text) from Ann to Agent; rent(Int) from Agent to Ann; rent(Int) from Agent to Ben;
            share(Int) from Ann to Ben;
            choice at Ben { take() from Ben to Agent; name(Text) from Ben to Agent; keys(Text) from Agent to Ben; }
            or { leave() from Ben to Agent; }
        }",
    },
    Shape {
        name: "two who share a flat, only the agent reliable",
        verdict: Refused(Code::NotEnabled, UNTOLD),
        text: "(role Ann, role Ben, reliable role Agent) {
            choice at Ann {
                address(Text) from Ann to Agent; rent(Int) from Agent to Ann; rent(Int) from Agent to Ben;
                choice at Ann {
                    share(Int) from Ann to Agent;
                    choice at Ben {
                        share(Int) from Ben to Agent;
                        choice at Agent { short() from Agent to Ann; short() from Agent to Ben; }
                        or {
                            take() from Agent to Ann; take() from Agent to Ben;
                            choice at Ben {
                                name(Text) from Ben to Agent; keys(Text) from Agent to Ann; keys(Text) from Agent to Ben;
                            } or {
                                crash from Ben to Agent; instead() from Agent to Ann;
                                choice at Ann { name(Text) from Ann to Agent; keys(Text) from Agent to Ann; }
                                or { crash from Ann to Agent; }
                            }
                        }
                    } or { crash from Ben to Agent; short() from Agent to Ann; }
                } or {
                    crash from Ann to Agent;
                    choice at Ben { share(Int) from Ben to Agent; short() from Agent to Ben; }
                    or { crash from Ben to Agent; }
                }
            } or { crash from Ann to Agent; short() from Agent to Ben; }
        }",
    },
    Shape {
        name: "a guest, a porter and a house, all reliable",
        verdict: Valid,
        text: "(reliable role Guest, reliable role Porter, reliable role House) {
            call() from Guest to House; door(Int) from House to Guest;
            ring() from Guest to Porter; who() from Porter to Guest; name(Text) from Guest to Porter;
            choice at Porter {
                no() from Porter to Guest; no() from Guest to House; sorry() from House to Guest;
            } or {
                yes() from Porter to Guest; yes() from Guest to House;
                room() from House to Porter; key(Int) from Porter to House; key(Int) from House to Guest;
            }
        }",
    },
    Shape {
        name: "a guest, a porter and a house, the guest not reliable",
        verdict: Valid,
        text: "(role Guest, reliable role Porter, reliable role House) {
            choice at Guest {
                call() from Guest to House; door(Int) from House to Guest;
                choice at Guest {
                    ring() from Guest to Porter; who() from Porter to Guest;
                    choice at Guest {
                        name(Text) from Guest to Porter;
                        choice at Porter {
                            no() from Porter to Guest;
                            choice at Guest { no() from Guest to House; sorry() from House to Guest; rest() from House to Porter; }
                            or { crash from Guest to House; rest() from House to Porter; }
                        } or {
                            yes() from Porter to Guest;
                            choice at Guest {
                                yes() from Guest to House;
                                room() from House to Porter; key(Int) from Porter to House; key(Int) from House to Guest;
                            } or { crash from Guest to House; rest() from House to Porter; }
                        }
                    } or { crash from Guest to Porter; crash from Guest to House; rest() from House to Porter; }
                } or { crash from Guest to Porter; crash from Guest to House; rest() from House to Porter; }
            } or { crash from Guest to House; crash from Guest to Porter; rest() from House to Porter; }
        }",
    },
    Shape {
        name: "a guest, a porter and a house, only the house reliable",
        verdict: Valid,
        text: "(role Guest, role Porter, reliable role House) {
            choice at Guest {
                call() from Guest to House; door(Int) from House to Guest;
                choice at Guest {
                    ring() from Guest to Porter;
                    choice at Porter {
                        who() from Porter to Guest;
                        choice at Guest {
                            name(Text) from Guest to Porter;
                            choice at Porter {
                                no() from Porter to Guest;
                                choice at Guest { no() from Guest to House; sorry() from House to Guest; rest() from House to Porter; }
                                or { crash from Guest to House; rest() from House to Porter; }
                            } or {
                                yes() from Porter to Guest;
                                choice at Guest {
                                    yes() from Guest to House; room() from House to Porter;
                                    choice at Porter { key(Int) from Porter to House; key(Int) from House to Guest; }
                                    or { crash from Porter to House; closed() from House to Guest; }
                                } or { crash from Guest to House; rest() from House to Porter; }
                            } or {
                                crash from Porter to Guest;
                                choice at Guest { alone() from Guest to House; }
                                or { crash from Guest to House; rest() from House to Porter; }
                            }
                        } or { crash from Guest to Porter; crash from Guest to House; rest() from House to Porter; }
                    } or {
                        crash from Porter to Guest;
                        choice at Guest { alone() from Guest to House; }
                        or { crash from Guest to House; rest() from House to Porter; }
                    }
                } or { crash from Guest to Porter; crash from Guest to House; rest() from House to Porter; }
            } or { crash from Guest to House; crash from Guest to Porter; rest() from House to Porter; }
        }",
    },
    Shape {
        name: "a guest, a porter and a house, nobody reliable",
        verdict: Valid,
        text: "(role Guest, role Porter, role House) {
            choice at Guest {
                call() from Guest to House;
                choice at House {
                    door(Int) from House to Guest;
                    choice at Guest {
                        ring() from Guest to Porter;
                        choice at Porter {
                            who() from Porter to Guest;
                            choice at Guest {
                                name(Text) from Guest to Porter;
                                choice at Porter {
                                    no() from Porter to Guest;
                                    choice at Guest {
                                        no() from Guest to House;
                                        choice at House {
                                            sorry() from House to Guest;
                                            choice at House { rest() from House to Porter; } or { crash from House to Porter; }
                                        } or {
                                            crash from House to Guest;
                                            choice at House { rest() from House to Porter; } or { crash from House to Porter; }
                                        }
                                    } or {
                                        crash from Guest to House;
                                        choice at House { rest() from House to Porter; } or { crash from House to Porter; }
                                    }
                                } or {
                                    yes() from Porter to Guest;
                                    choice at Guest {
                                        yes() from Guest to House;
                                        choice at House {
                                            room() from House to Porter;
                                            choice at Porter {
                                                key(Int) from Porter to House;
                                                choice at House { key(Int) from House to Guest; } or { crash from House to Guest; }
                                            } or {
                                                crash from Porter to House;
                                                choice at House { closed() from House to Guest; } or { crash from House to Guest; }
                                            }
                                        } or {
                                            crash from House to Porter;
                                            choice at House { closed() from House to Guest; } or { crash from House to Guest; }
                                        }
                                    } or {
                                        crash from Guest to House;
                                        choice at House { rest() from House to Porter; } or { crash from House to Porter; }
                                    }
                                } or {
                                    crash from Porter to Guest;
                                    choice at Guest { alone() from Guest to House; }
                                    or { crash from Guest to House; rest() from House to Porter; }
                                }
                            } or {
                                crash from Guest to Porter; crash from Guest to House;
                                choice at House { rest() from House to Porter; } or { crash from House to Porter; }
                            }
                        } or {
                            crash from Porter to Guest;
                            choice at Guest { alone() from Guest to House; }
                            or { crash from Guest to House; rest() from House to Porter; }
                        }
                    } or {
                        crash from Guest to Porter; crash from Guest to House;
                        choice at House { rest() from House to Porter; } or { crash from House to Porter; }
                    }
                } or {
                    crash from House to Guest;
                    choice at Guest { alone() from Guest to Porter; }
                    or { crash from Guest to Porter; crash from House to Porter; }
                }
            } or {
                crash from Guest to House; crash from Guest to Porter;
                choice at House { rest() from House to Porter; } or { crash from House to Porter; }
            }
        }",
    },
    Shape {
        name: "a ticket, all reliable",
        verdict: Valid,
        text: "(reliable role Rider, reliable role Train, reliable role Clerk) {
            rec Ask {
                choice at Rider { when() from Rider to Clerk; at(Int) from Clerk to Rider; wait() from Clerk to Train; continue Ask; }
                or { one() from Rider to Clerk; one() from Clerk to Train; coin(Int) from Rider to Train; seat() from Train to Rider; }
                or { none() from Rider to Clerk; none() from Clerk to Train; thanks() from Rider to Clerk; }
            }
        }",
    },
    Shape {
        name: "a ticket, the rider not reliable",
        verdict: Valid,
        text: "(role Rider, reliable role Train, reliable role Clerk) {
            rec Ask {
                choice at Rider { when() from Rider to Clerk; at(Int) from Clerk to Rider; wait() from Clerk to Train; continue Ask; }
                or {
                    one() from Rider to Clerk; one() from Clerk to Train;
                    choice at Rider { coin(Int) from Rider to Train; seat() from Train to Rider; }
                    or { crash from Rider to Train; }
                } or {
                    none() from Rider to Clerk; none() from Clerk to Train;
                    choice at Rider { thanks() from Rider to Clerk; } or { crash from Rider to Clerk; }
                } or { crash from Rider to Clerk; gone() from Clerk to Train; }
            }
        }",
    },
    Shape {
        name: "a ticket, only the clerk reliable",
        verdict: Valid,
        text: "(role Rider, role Train, reliable role Clerk) {
            rec Ask {
                choice at Rider { when() from Rider to Clerk; at(Int) from Clerk to Rider; wait() from Clerk to Train; continue Ask; }
                or {
                    one() from Rider to Clerk; one() from Clerk to Train;
                    choice at Rider {
                        coin(Int) from Rider to Train;
                        choice at Train { seat() from Train to Rider; } or { crash from Train to Rider; }
                    } or { crash from Rider to Train; }
                } or {
                    none() from Rider to Clerk; none() from Clerk to Train;
                    choice at Rider { thanks() from Rider to Clerk; } or { crash from Rider to Clerk; }
                } or { crash from Rider to Clerk; gone() from Clerk to Train; }
            }
        }",
    },
    Shape {
        name: "an archive, all reliable",
        verdict: Valid,
        text: "(reliable role Archive, reliable role Editor, reliable role Press) {
            rec Day {
                ready() from Archive to Press;
                choice at Editor { begin() from Editor to Press; begin() from Press to Archive; fine() from Press to Editor; continue Day; }
                or { end() from Editor to Press; fine() from Press to Editor; end() from Press to Archive; }
                or { keep(Text) from Editor to Press; keep(Text) from Press to Archive; continue Day; }
                or {
                    find() from Editor to Press; find() from Press to Archive;
                    found(Text) from Archive to Press; found(Text) from Press to Editor; continue Day;
                }
            }
        }",
    },
    Shape {
        name: "an archive that is not reliable",
        verdict: Refused(Code::NotEnabled, UNTOLD),
        text: "(role Archive, reliable role Editor, reliable role Press) {
            rec Day {
                choice at Archive {
                    ready() from Archive to Press;
                    choice at Editor { begin() from Editor to Press; begin() from Press to Archive; fine() from Press to Editor; continue Day; }
                    or { end() from Editor to Press; end() from Press to Archive; fine() from Press to Editor; }
                    or { keep(Text) from Editor to Press; keep(Text) from Press to Archive; continue Day; }
                    or {
                        find() from Editor to Press; find() from Press to Archive;
                        choice at Archive { found(Text) from Archive to Press; found(Text) from Press to Editor; continue Day; }
                        or { crash from Archive to Press; burnt() from Press to Editor; }
                    }
                } or {
                    crash from Archive to Press;
                    choice at Editor { begin() from Editor to Press; burnt() from Press to Editor; }
                    or { end() from Editor to Press; fine() from Press to Editor; }
                    or { keep(Text) from Editor to Press; continue Day; }
                    or { find() from Editor to Press; burnt() from Press to Editor; }
                }
            }
        }",
    },
    Shape {
        name: "an archive and an editor that are not reliable",
        verdict: Refused(Code::NotEnabled, UNTOLD),
        text: "(role Archive, role Editor, reliable role Press) {
            rec Day {
                choice at Archive {
                    ready() from Archive to Press;
                    choice at Editor { begin() from Editor to Press; begin() from Press to Archive; fine() from Press to Editor; continue Day; }
                    or { end() from Editor to Press; fine() from Press to Editor; end() from Press to Archive; }
                    or { keep(Text) from Editor to Press; keep(Text) from Press to Archive; continue Day; }
                    or {
                        find() from Editor to Press; find() from Press to Archive;
                        choice at Archive { found(Text) from Archive to Press; found(Text) from Press to Editor; continue Day; }
                        or { crash from Archive to Press; burnt() from Press to Editor; }
                    } or { crash from Editor to Press; alone() from Press to Archive; }
                } or {
                    crash from Archive to Press;
                    choice at Editor { begin() from Editor to Press; burnt() from Press to Editor; }
                    or { end() from Editor to Press; fine() from Press to Editor; }
                    or { keep(Text) from Editor to Press; continue Day; }
                    or { find() from Editor to Press; burnt() from Press to Editor; }
                    or { crash from Editor to Press; }
                }
            }
        }",
    },
    Shape {
        name: "a lift with a motor, all reliable",
        verdict: Valid,
        text: "(reliable role Lift, reliable role Rider, reliable role Motor) {
            rec Ride {
                check() from Lift to Motor;
                choice at Motor {
                    runs() from Motor to Lift;
                    choice at Rider {
                        up(Int) from Rider to Lift; shut() from Lift to Rider; up(Int) from Lift to Motor;
                        there(Int) from Motor to Lift; there(Int) from Lift to Rider; continue Ride;
                    } or { out() from Rider to Lift; out() from Lift to Motor; }
                } or {
                    stuck() from Motor to Lift;
                    choice at Rider {
                        up(Int) from Rider to Lift;
                        choice at Lift { stairs() from Lift to Rider; cool() from Lift to Motor; sorry() from Lift to Rider; continue Ride; }
                        or {
                            slow() from Lift to Rider; slow() from Lift to Motor; up(Int) from Lift to Motor;
                            choice at Motor { stuck() from Motor to Lift; sorry() from Lift to Rider; continue Ride; }
                            or { there(Int) from Motor to Lift; there(Int) from Lift to Rider; continue Ride; }
                        }
                    } or { out() from Rider to Lift; out() from Lift to Motor; }
                }
            }
        }",
    },
    Shape {
        name: "a lift with a motor that is not reliable",
        verdict: Refused(Code::NotEnabled, UNTOLD),
        text: "(reliable role Lift, reliable role Rider, role Motor) {
            rec Ride {
                check() from Lift to Motor;
                choice at Motor {
                    runs() from Motor to Lift;
                    choice at Rider {
                        up(Int) from Rider to Lift; shut() from Lift to Rider; up(Int) from Lift to Motor;
                        choice at Motor { there(Int) from Motor to Lift; there(Int) from Lift to Rider; continue Ride; }
                        or { crash from Motor to Lift; sorry() from Lift to Rider; continue Ride; }
                    } or { out() from Rider to Lift; out() from Lift to Motor; }
                } or {
                    stuck() from Motor to Lift;
                    choice at Rider {
                        up(Int) from Rider to Lift;
                        choice at Lift { stairs() from Lift to Rider; cool() from Lift to Motor; sorry() from Lift to Rider; continue Ride; }
                        or {
                            slow() from Lift to Rider; slow() from Lift to Motor; up(Int) from Lift to Motor;
                            choice at Motor { stuck() from Motor to Lift; sorry() from Lift to Rider; continue Ride; }
                            or { there(Int) from Motor to Lift; there(Int) from Lift to Rider; continue Ride; }
                            or { crash from Motor to Lift; sorry() from Lift to Rider; continue Ride; }
                        }
                    } or { out() from Rider to Lift; out() from Lift to Motor; }
                } or {
                    crash from Motor to Lift;
                    choice at Rider {
                        up(Int) from Rider to Lift; stairs() from Lift to Rider; cool() from Lift to Motor;
                        sorry() from Lift to Rider; continue Ride;
                    } or { out() from Rider to Lift; }
                }
            }
        }",
    },
    Shape {
        name: "a lift that knows for good that its motor has crashed",
        verdict: Refused(Code::NotEnabled, UNTOLD),
        text: "(reliable role Lift, reliable role Rider, role Motor) {
            rec Ride {
                check() from Lift to Motor;
                choice at Motor {
                    runs() from Motor to Lift;
                    rec Again {
                        choice at Rider {
                            up(Int) from Rider to Lift; shut() from Lift to Rider; up(Int) from Lift to Motor;
                            choice at Motor { there(Int) from Motor to Lift; there(Int) from Lift to Rider; continue Ride; }
                            or { crash from Motor to Lift; sorry() from Lift to Rider; continue Again; }
                        } or { out() from Rider to Lift; out() from Lift to Motor; }
                    }
                } or {
                    stuck() from Motor to Lift;
                    choice at Rider {
                        up(Int) from Rider to Lift;
                        choice at Lift { stairs() from Lift to Rider; cool() from Lift to Motor; sorry() from Lift to Rider; continue Ride; }
                        or {
                            slow() from Lift to Rider; slow() from Lift to Motor; up(Int) from Lift to Motor;
                            choice at Motor { stuck() from Motor to Lift; sorry() from Lift to Rider; continue Ride; }
                            or { there(Int) from Motor to Lift; there(Int) from Lift to Rider; continue Ride; }
                            or { crash from Motor to Lift; sorry() from Lift to Rider; continue Ride; }
                        }
                    } or { out() from Rider to Lift; out() from Lift to Motor; }
                } or {
                    crash from Motor to Lift;
                    rec Stairs {
                        choice at Rider { up(Int) from Rider to Lift; never() from Lift to Rider; sorry() from Lift to Rider; continue Stairs; }
                        or { out() from Rider to Lift; }
                    }
                }
            }
        }",
    },
];

/// The distinct error codes, in order. Also runs the complete check, because what matters is whether the machines run
/// correctly, not whether every branch can be told apart.
fn errors(text: &str) -> Vec<Code> {
    let report = match load(&format!("global protocol P{text}")) {
        Ok(program) => program.verdict(CheckOptions { complete: true, ..CheckOptions::default() }).report,
        Err(report) => report,
    };
    let errors = report.diagnostics.iter().filter(|finding| finding.severity == Severity::Error);
    let mut codes: Vec<Code> = errors.map(|finding| finding.code).collect();
    codes.dedup();
    codes
}

#[test]
fn teatrino_shaped_protocols_get_their_expected_verdicts() {
    let mut wrong = Vec::new();
    for Shape { name, text, verdict } in &SHAPES {
        let (expected, why) = match verdict {
            Valid => (Vec::new(), ""),
            Refused(code, why) => (vec![*code], *why),
        };
        let found = errors(text);
        if found != expected {
            wrong.push(format!("{name}: {found:?}, expected {expected:?} {why}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
