//! Tells the fields that a user has edited from those that the form has only shown.
//!
//! One operator opens the settings. Another one raises a retention from one day to ninety. If the first one now saves another
//! field, the old day must not come back. So a hidden twin of each field has the text that the form has shown.

use maud::{Markup, html};

use crate::parameters::Parameters;

fn twin(field: &str) -> String {
    format!("shown-{field}")
}

/// Gives fields their first texts, and returns their twins. A rejected form keeps both from its first showing.
pub(super) fn show(values: &mut Parameters, stored: Vec<(String, String)>) -> Markup {
    for (field, text) in &stored {
        values.0.splice(0..0, [(field.clone(), text.clone()), (twin(field), text.clone())]);
    }
    html! {
        @for (field, _) in &stored { input type="hidden" name=(twin(field)) value=(values.get(&twin(field))); }
    }
}

/// A field without a twin was shown empty.
pub(super) fn is_edited(values: &Parameters, field: &str) -> bool {
    values.get(field) != values.get(&twin(field))
}
