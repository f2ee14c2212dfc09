//! Renders a protocol's graph as JSON.

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::{Arrow, Frame, FrameKind, Graph, Step};

impl Serialize for Graph {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(Some(4))?;
        object.serialize_entry("protocol", &self.protocol)?;
        object.serialize_entry("explicit", &self.explicit)?;
        object.serialize_entry("roles", &self.roles)?;
        object.serialize_entry("steps", &named(self, &self.steps))?;
        object.end()
    }
}

fn named<'a>(graph: &'a Graph, steps: &'a [Step]) -> Vec<Named<'a>> {
    steps.iter().map(|step| Named { graph, step }).collect()
}

/// A step with names in place of numbers.
struct Named<'a> {
    graph: &'a Graph,
    step: &'a Step,
}

impl Serialize for Named<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        match self.step {
            Step::Arrow(arrow) => self.arrow(arrow, &mut object)?,
            Step::Frame(frame) => self.frame(frame, &mut object)?,
            Step::Continue(index) => {
                object.serialize_entry("kind", "continue")?;
                object.serialize_entry("loop", &self.graph.loops[*index])?;
            }
        }
        object.end()
    }
}

impl Named<'_> {
    fn arrow<M: SerializeMap>(&self, arrow: &Arrow, object: &mut M) -> Result<(), M::Error> {
        object.serialize_entry("kind", arrow.kind.word())?;
        if let Some(interaction) = &arrow.interaction {
            object.serialize_entry("number", &interaction.number)?;
        }
        object.serialize_entry("from", self.graph.role(arrow.from))?;
        object.serialize_entry("to", self.graph.role(arrow.to))?;
        if let Some(interaction) = &arrow.interaction {
            object.serialize_entry("label", &interaction.label)?;
            object.serialize_entry("payload", &interaction.payload)?;
            if let Some(quorum) = interaction.quorum {
                object.serialize_entry("quorum", &quorum)?;
            }
        }
        Ok(())
    }

    fn frame<M: SerializeMap>(&self, frame: &Frame, object: &mut M) -> Result<(), M::Error> {
        let steps = |steps| named(self.graph, steps);
        match frame.kind {
            FrameKind::Choice(at) => {
                object.serialize_entry("kind", "choice")?;
                object.serialize_entry("at", self.graph.role(at))?;
                if frame.triggers.iter().any(Option::is_some) {
                    object.serialize_entry("triggers", &frame.triggers)?;
                }
            }
            FrameKind::Patch(index) => {
                object.serialize_entry("kind", "patch")?;
                object.serialize_entry("name", &self.graph.patches[index])?;
            }
            FrameKind::Par => object.serialize_entry("kind", "par")?,
            FrameKind::Loop(index) => {
                object.serialize_entry("kind", "loop")?;
                object.serialize_entry("name", &self.graph.loops[index])?;
                object.serialize_entry("border", &self.graph.borders[index])?;
                return object.serialize_entry("steps", &steps(frame.branches.first().map_or(&[][..], Vec::as_slice)));
            }
        }
        let branches: Vec<_> = frame.branches.iter().map(|branch| steps(branch)).collect();
        object.serialize_entry("branches", &branches)
    }
}
