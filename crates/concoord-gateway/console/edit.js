// The form that replaces a value in the state of an object.

import { classesLoaded, findClass } from "./classes.js";
import { element, show } from "./dom.js";
import { submitOnEnter } from "./forms.js";
import { explainCall, request } from "./gateway.js";
import { isRepeated, muted, needs, Panel } from "./widgets.js";

/** Returns the panel with the form. It is hidden unless the class is a user's Python class. */
export function editPanel(object, signal, onEdit) {
  const panel = new Panel("Edit");
  const summary = element("summary", {}, "Replace a value");
  panel.show(element("div.editor", {}, element("details", {}, summary, createForm(object, signal, onEdit))));
  panel.node.hidden = true;
  classesLoaded.then(() => {
    const found = findClass(object.class);
    panel.node.hidden = found !== undefined && (found.built_in || found.class.startsWith("concoord."));
  });
  return panel.node;
}

function createForm(object, signal, onEdit) {
  const verbatim = { autocapitalize: "off", spellcheck: false };
  const path = element("input", { required: true, placeholder: "data.cents", ...verbatim });
  // An `input` would turn the line breaks of a pasted text into spaces.
  const newValue = element("textarea", { rows: 1, onkeydown: submitOnEnter, ...verbatim });
  const expected = element("textarea", { rows: 1, onkeydown: submitOnEnter, placeholder: "anything", ...verbatim });
  const format = element(
    "select",
    {},
    element("option", { value: "text" }, "Text, converted to the present type"),
    element("option", { value: "json" }, "JSON, of any type"),
  );
  const output = element("output", {});
  const report = (className, ...content) => show(Object.assign(output, { className }), content);
  const form = element(
    "form",
    {},
    element("p.muted", {}, "Indexes and references are checked, but no code of the class checks the value."),
    element("label", {}, "Path", path),
    element("label", {}, "Replace by", newValue),
    element("label", {}, "Only if it is now", expected),
    element("label", {}, "Written as", format),
    element("div.actions", {}, element("button", { onclick: (click) => !isRepeated(click) }, "Replace")),
    output,
  );
  let isWaiting = false;
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (isWaiting) return;
    const isJson = format.value === "json";
    if (isJson && ![newValue.value, expected.value || "null"].every(isValidJson))
      return report("bad", 'This is not JSON. Write a value such as null, 5, "a text" or {"$decimal": "1.50"}.');
    isWaiting = true;
    report("muted", "waiting…");
    try {
      const body = bodyOf(path.value, newValue.value, expected.value, isJson);
      const address = `objects/${encodeURIComponent(object.class)}/edit`;
      const { result } = await request("POST", address, { query: { name: object.name }, body, signal });
      report("", result.map(describeChange));
    } catch (error) {
      report("bad", error.kind === "missing-right" ? needs("Editing", "--edit") : explainCall(error));
    }
    isWaiting = false;
    onEdit();
  };
  return form;
}

function isValidJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** JSON is sent as it was typed, because JavaScript would round large integers and turn 1.0 into 1. */
function bodyOf(path, newValue, expected, isJson) {
  const field = (key, text) => `"${key}": {${JSON.stringify(path)}: ${isJson ? text : JSON.stringify(text)}}`;
  const fields = [field(isJson ? "changes" : "texts", newValue)];
  if (expected) fields.push(field(isJson ? "expect" : "expect_texts", expected));
  return `{${fields}}`;
}

/** Shows the old and the new value, and their types if these differ. */
function describeChange(change) {
  const typed = (text, type) => [element("code", {}, text), change.old_type !== change.new_type && muted(` (${type})`)];
  return [change.path, ": ", typed(change.old, change.old_type), " → ", typed(change.new, change.new_type)];
}
