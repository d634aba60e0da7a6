//! The JSON Schema of the file, with which editors complete and check it.

use serde_json::{Map, Value, json};

use super::entries::Section;
use super::options::{self, HANDLERS, PER_TAG, TASK_HUB};
use super::values::Shape;

pub fn json_schema() -> Value {
    let mut root = table(Section::Top);
    root["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    root["title"] = json!("A task hub of Durahub");
    root["properties"][TASK_HUB] = property(Shape::Text, "Name of the task hub");
    for section in Section::TABLES {
        let one = json!({ "$ref": format!("#/definitions/{}", section.key()) });
        let by_name = |entry| json!({ "type": "object", "additionalProperties": entry });
        root["definitions"][section.key()] = table(section);
        root["properties"][section.key()] = match section {
            _ if section.has_tags() => {
                by_name(json!({ "anyOf": [one, { "type": "array", "items": one }] }))
            }
            _ if section.has_names() => by_name(one),
            _ => one,
        };
    }
    root["definitions"][Section::Schedules.key()]["required"] = json!(["start"]);
    root
}

fn table(section: Section) -> Value {
    let mut properties: Map<_, _> =
        options::of(section).map(|it| (it.key.clone(), property(it.shape, &it.help()))).collect();
    if section.has_tags() {
        let help = "Give each value of this tag its own concurrent and per_second";
        properties.insert(PER_TAG.to_owned(), property(Shape::Text, help));
    }
    json!({ "type": "object", "additionalProperties": false, "properties": properties })
}

fn property(shape: Shape, help: &str) -> Value {
    let text = json!({ "type": "string" });
    let mut property = match shape {
        Shape::Text | Shape::Duration | Shape::Time => text,
        Shape::Texts | Shape::Durations => json!({ "type": ["string", "array"], "items": text }),
        Shape::Number => json!({ "type": ["number", "string"] }),
        Shape::Choice(choices) => json!({ "enum": choices }),
        Shape::Switch => json!({ "type": ["boolean", "string"] }),
        Shape::Undoes => json!({ "enum": [true, false, HANDLERS[0].0, HANDLERS[1].0] }),
        Shape::Tags => json!({ "type": "object", "additionalProperties": text }),
        Shape::Payload => json!({}),
    };
    property["description"] = json!(help);
    property
}
