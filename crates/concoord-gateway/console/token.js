// The token. It stays in the tab, and passes to other tabs of the console that ask for it.

import { $, show } from "./dom.js";
import { HAS_LINK } from "./setting.js";

/** A reverse proxy may serve the gateways of several clusters under one origin. Each has its own token. */
const KEY = `token ${new URL(".", location.href).pathname}`;

/** Only pages of the same origin can use this channel. */
const tabs = new BroadcastChannel(KEY);

export const token = () => sessionStorage[KEY];

/** Has the event "change". */
export const tokenEvents = new EventTarget();

function setToken(text, reason = "") {
  if (text) sessionStorage[KEY] = text;
  else delete sessionStorage[KEY];
  show($("#sign-in-error"), reason);
  tokenEvents.dispatchEvent(new Event("change"));
}

/** Forgets a token that the cluster has refused. */
export const dropToken = (reason) => setToken(null, HAS_LINK ? "This link is not valid, or no longer." : reason);

/** `concoord dev` prints an address with the token. Take it out of the address bar. */
export function takeTokenFromAddress() {
  if (!location.hash.startsWith("#token=")) return;
  const text = new URLSearchParams(location.hash.slice(1)).get("token");
  history.replaceState(null, "", location.pathname);
  setToken(printable(text));
}

/** A header can't contain other characters. */
const printable = (text) => text.replace(/[^!-~]/g, "");

$("#sign-in").onsubmit = (event) => {
  event.preventDefault();
  setToken(printable($("#token").value));
  $("#token").value = "";
};

$("#sign-out").onclick = () => {
  tabs.postMessage({ kind: "sign-out", text: token() });
  setToken(null);
};

tabs.onmessage = ({ data: { kind, text } }) => {
  if (kind === "ask" && token()) tabs.postMessage({ kind: "offer", text: token() });
  if (kind === "offer" && !token()) setToken(text);
  if (kind === "sign-out" && text === token()) setToken(null);
};
if (!token()) tabs.postMessage({ kind: "ask" });
