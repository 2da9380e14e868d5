// The form that replaces a value in the state of an object, or deletes an item.

import { typedValue } from "./cells.js";
import { classesLoaded, findClass } from "./classes.js";
import { element, plain, show } from "./dom.js";
import { explainCall, request } from "./gateway.js";
import { argumentOf } from "./inputs.js";
import { NotationError } from "./notation.js";
import { sendOnce, valueField } from "./sending.js";
import { isRepeated, muted, needs, Panel } from "./widgets.js";

/** The panel with the form. It is hidden unless the class is a user's Python class. */
export class EditPanel extends Panel {
  #object;
  #signal;
  #onEdit;
  #path = element("input", { required: true, placeholder: "Click a value of the state", autocapitalize: "off", spellcheck: false });
  #newValue = valueField({ required: true });
  #expected = valueField({ placeholder: "anything" });
  #changesType = element("input", { type: "checkbox" });
  #remove = element("button", { type: "button", onclick: (click) => this.#delete(click) }, "Delete the item");
  #output = element("output", {});
  #details;

  constructor(object, signal, onEdit) {
    super("Edit");
    this.#object = object;
    this.#signal = signal;
    this.#onEdit = onEdit;
    this.#details = element("details", {}, element("summary", {}, "Replace a value"), this.#createForm());
    this.show(element("div.editor", {}, this.#details));
    this.node.hidden = true;
    classesLoaded.then(() => {
      const found = findClass(object.class);
      this.node.hidden = found !== undefined && (found.built_in || found.class.startsWith("concoord."));
    });
  }

  /**
   * Fills the form with a path, and with the present value in its `node` of the state. `isContainer` tells that
   * the user has clicked an item that has no path, and so gets the container of that item.
   */
  choose({ path, node, isContainer }) {
    if (this.node.hidden) return;
    this.#details.open = true;
    this.#path.value = path;
    this.#newValue.value = typedValue(node);
    this.#expected.value = "";
    this.#changesType.checked = false;
    this.#path.dispatchEvent(new Event("input", { bubbles: true }));
    this.#remove.hidden = isContainer;
    this.#report("");
    this.#newValue.focus();
    this.#newValue.select();
  }

  #createForm() {
    const form = element(
      "form",
      {},
      element("p.muted", {}, "Indexes and references are checked, but no code of the class checks the value."),
      element("label", {}, "Path", this.#path),
      element("label", {}, "Replace by", this.#newValue),
      element("label", {}, "Only if it is now", this.#expected),
      element("label.choice", {}, this.#changesType, "Allow another type"),
    );
    const replace = () => {
      const { checked } = this.#changesType;
      return this.#send({ ...this.#field(this.#newValue, "changes", "texts", checked), change_types: checked });
    };
    const buttons = sendOnce(form, { first: "Replace", again: "Replace again" }, replace);
    this.#path.addEventListener("input", () => (this.#remove.hidden = false));
    form.append(element("div.actions", {}, buttons, this.#remove), this.#output);
    return form;
  }

  #delete(click) {
    if (isRepeated(click) || !this.#path.reportValidity()) return;
    if (confirm(`Delete the item ${plain(this.#path.value)}?`)) this.#send({ delete: [this.#path.value] });
  }

  /** Returns the part of the body for a field, under the key for values or under the key for texts. */
  #field({ value: input }, ofValues, ofTexts, changesType = false) {
    const json = valueOf(input, changesType);
    return json === undefined ? { [ofTexts]: { [this.#path.value]: input } } : { [ofValues]: { [this.#path.value]: json } };
  }

  async #send(change) {
    const condition = this.#expected.value ? this.#field(this.#expected, "expect", "expect_texts") : {};
    const body = JSON.stringify({ ...change, ...condition });
    const address = `objects/${encodeURIComponent(this.#object.class)}/edit`;
    this.#report("muted", "waiting…");
    try {
      const { result } = await request("POST", address, { query: { name: this.#object.name }, body, signal: this.#signal });
      this.#report("", result.map(describeChange));
    } catch (error) {
      const message = explainCall(error).replace("pass change_types=True", "select “Allow another type”");
      this.#report("bad", error.kind === "missing-right" ? needs("Editing", "--edit") : message);
    }
    this.#onEdit();
  }

  #report(className, ...content) {
    this.#output.className = className;
    show(this.#output, content);
  }
}

/**
 * Returns the value of an input, or `undefined` if the worker must read the input as a text. Only the worker can keep
 * what the notation omits, such as the `maxlen` of a deque or the name of a time zone. But for a present `str`, the
 * worker takes every input as it is. So `None`, a quoted text and a value of another type are sent as values.
 */
function valueOf(input, changesType) {
  try {
    const json = argumentOf(input, {}, {});
    return json !== input && (changesType || json === null || typeof json === "string") ? json : undefined;
  } catch (error) {
    if (error instanceof NotationError) return undefined;
    throw error;
  }
}

/** Shows the old and the new value, and their types if these differ. */
function describeChange(change) {
  if (change.deleted) return [change.path, ": deleted ", element("code", {}, change.old)];
  const typed = (text, type) => [element("code", {}, text), change.old_type !== change.new_type && muted(` (${type})`)];
  return [change.path, ": ", typed(change.old, change.old_type), " → ", typed(change.new, change.new_type)];
}
