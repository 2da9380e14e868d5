// Lets a form send its input once, however often Enter or its button is pressed.

import { element } from "./dom.js";
import { isRepeated } from "./widgets.js";

/**
 * Handles the submission of a form, and returns the form's two buttons. After the form has sent its input,
 * only a change of the input or the second button makes it send again.
 *
 * @param {HTMLFormElement} form
 * @param {{ first: string, again: string }} labels
 * @param {() => Promise<void> | undefined} send Returns `undefined` if it refuses the input.
 * @returns {HTMLButtonElement[]}
 */
export function sendOnce(form, labels, send) {
  const submit = element("button", {}, labels.first);
  const again = element("button", { type: "button" }, labels.again);
  let isSent = false;
  let isWaiting = false;
  const showState = () => {
    submit.ariaDisabled = String(isSent || isWaiting);
    again.hidden = !isSent;
    again.ariaDisabled = String(isWaiting);
  };
  form.addEventListener("input", () => {
    isSent = false;
    showState();
  });
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (isSent || isWaiting) return;
    const answer = send();
    if (!answer) return;
    isSent = true;
    isWaiting = true;
    showState();
    await answer;
    isWaiting = false;
    showState();
  });
  again.addEventListener("click", (/** @type {MouseEvent} */ click) => {
    if (isWaiting || isRepeated(click)) return;
    // A second Enter then reaches the disabled button.
    submit.focus();
    isSent = false;
    form.requestSubmit();
  });
  showState();
  return [submit, again];
}

/**
 * Returns a field for a value. Enter submits its form, and with Shift begins a new line. An `input`
 * would turn the line breaks of a pasted text into spaces.
 *
 * @param {object} properties
 * @returns {HTMLTextAreaElement}
 */
export function valueField(properties) {
  const field = element("textarea", { rows: 1, autocapitalize: "off", spellcheck: false, ...properties });
  field.addEventListener("keydown", (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    if (!event.repeat) field.form.requestSubmit();
  });
  return field;
}
