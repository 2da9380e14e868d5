// The form that replaces a value in the state of an object, or deletes an item.

import { shortName } from "./addresses.js";
import { typedValue } from "./cells.js";
import { classesLoaded, findClass } from "./classes.js";
import { element, plain, show } from "./dom.js";
import { explainCall, request } from "./gateway.js";
import { argumentOf } from "./inputs.js";
import { NotationError, tryRead } from "./notation.js";
import { sendOnce, valueField } from "./sending.js";
import { isRepeated, muted, needs, Panel } from "./widgets.js";

/** How the notation begins a value of these types. Other containers begin with the name of their type. */
const OPENINGS = new Map(Object.entries({ list: "[", tuple: "(", set: "{", dict: "{" }));

/** The panel with the form. It is hidden unless the class is a user's Python class. */
export class EditPanel extends Panel {
  #object;
  #signal;
  #onEdit;
  #nodeAt;
  #path = element("input", { required: true, placeholder: "Click a value of the state", autocapitalize: "off", spellcheck: false });
  #newValue = valueField({ required: true });
  #expected = valueField({ placeholder: "anything" });
  #changesType = element("input", { type: "checkbox" });
  #remove = element("button", { type: "button", onclick: (click) => this.#delete(click) }, "Delete the item");
  #output = element("output", {});
  #details;

  /** `nodeAt` returns the node of the state at a path, if the page has loaded it. */
  constructor(object, signal, onEdit, nodeAt) {
    super("Edit");
    this.#object = object;
    this.#signal = signal;
    this.#onEdit = onEdit;
    this.#nodeAt = nodeAt;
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
      return this.#send(() => ({ ...this.#field(this.#newValue, "changes", "texts", checked), change_types: checked }));
    };
    const buttons = sendOnce(form, { first: "Replace", again: "Replace again" }, replace);
    this.#path.addEventListener("input", () => {
      this.#remove.hidden = false;
      this.#changesType.checked = false;
    });
    form.append(element("div.actions", {}, buttons, this.#remove), this.#output);
    return form;
  }

  #delete(click) {
    if (isRepeated(click) || !this.#path.reportValidity()) return;
    if (confirm(`Delete the item ${plain(this.#path.value)}?`)) this.#send(() => ({ delete: [this.#path.value] }));
  }

  /** Returns the part of the body for a field, under the key for values or under the key for texts. */
  #field({ value: input }, ofValues, ofTexts, changesType = false) {
    const path = this.#path.value;
    const isValue = isSentAsValue(input.trim(), this.#nodeAt(path), changesType);
    return isValue ? { [ofValues]: { [path]: argumentOf(input, {}, {}) } } : { [ofTexts]: { [path]: input } };
  }

  async #send(readChange) {
    const address = `objects/${encodeURIComponent(this.#object.class)}/edit`;
    this.#report("muted", "waiting…");
    try {
      const condition = this.#expected.value ? this.#field(this.#expected, "expect", "expect_texts") : {};
      const body = JSON.stringify({ ...readChange(), ...condition });
      const { result } = await request("POST", address, { query: { name: this.#object.name }, body, signal: this.#signal });
      this.#report("", result.map(describeChange));
      this.#changesType.checked = false;
    } catch (error) {
      if (error instanceof NotationError) return this.#report("bad", error.message);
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
 * Whether the browser must read an input. All other inputs go to the worker as texts, because only the worker can keep
 * what the notation omits, such as the `maxlen` of a deque or the name of a time zone. `present` is the node of the
 * present value, if the page has it.
 */
function isSentAsValue(input, present, changesType) {
  const json = tryRead(input);
  if (json === input) return false;
  // The worker would take the gateway's JSON, such as `{"$date": …}`, for a dict.
  if (json === null || typeof json === "string" || /\{\s*"\$/.test(input) || hasNewClass(json, present)) return true;
  // For a present text, the worker takes every input as it is. That is right only for a bare one, such as `42`.
  if (present?.type === "str") return changesType || /[\])}'"]$/.test(input);
  const opening = /^[\w.]*[[({]/.exec(input)?.[0];
  return changesType && opening !== undefined && opening !== (OPENINGS.get(present?.type) ?? `${present?.type}(`);
}

/** Whether a value has an instance of a class that the present value lacks. The worker can only copy instances. */
function hasNewClass(json, present) {
  if (json === null || typeof json !== "object") return false;
  const { module, name } = json.$instance ?? {};
  const isNew = typeof name === "string" && (present ? !mayHave(present, shortName(name)) : module !== "concoord.common");
  return isNew || Object.values(json).some((part) => hasNewClass(part, present));
}

/** Whether a node has a value of this type, or has parts that the page has not loaded. */
function mayHave(node, type) {
  return node.type === type || Boolean(node.children && (node.truncated || node.children.some((it) => mayHave(it, type))));
}

/** Shows the old and the new value, and their types if these differ. */
function describeChange(change) {
  if (change.deleted) return [change.path, ": deleted ", element("code", {}, change.old)];
  const typed = (text, type) => [element("code", {}, text), change.old_type !== change.new_type && muted(` (${type})`)];
  return [change.path, ": ", typed(change.old, change.old_type), " → ", typed(change.new, change.new_type)];
}
