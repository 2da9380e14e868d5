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

  /** Fills the form with a path, and with the present value in its `node` of the state. */
  choose(path, node) {
    if (this.node.hidden) return;
    this.#details.open = true;
    this.#path.value = path;
    this.#newValue.value = typedValue(node);
    this.#expected.value = "";
    this.#changesType.checked = false;
    this.#path.dispatchEvent(new Event("input", { bubbles: true }));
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
    const replace = () =>
      this.#send({ ...this.#field(this.#newValue, "changes", "texts"), change_types: this.#changesType.checked });
    const buttons = sendOnce(form, { first: "Replace", again: "Replace again" }, replace);
    const remove = element("button", { type: "button", onclick: (click) => this.#delete(click) }, "Delete the item");
    form.append(element("div.actions", {}, buttons, remove), this.#output);
    return form;
  }

  #delete(click) {
    if (isRepeated(click) || !this.#path.reportValidity()) return;
    if (confirm(`Delete the item ${plain(this.#path.value)}?`)) this.#send({ delete: [this.#path.value] });
  }

  /** Returns the part of the body for a field, under the key for values or under the key for texts. */
  #field({ value: input }, ofValues, ofTexts) {
    const json = valueOf(input);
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
 * Returns the value of an input whose brackets or quotes tell its type, and of `None`. Returns `undefined` for
 * other inputs, such as `1.10`: only the worker knows the present type, so it converts them or gives the advice.
 */
function valueOf(input) {
  try {
    const json = argumentOf(input, {}, {});
    return json === null || (json !== input && /[\])}'"]$/.test(input.trim())) ? json : undefined;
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
