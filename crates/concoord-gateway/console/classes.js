// The classes of the cluster: their list with counts beside each page, and their methods.

import { address, here } from "./addresses.js";
import { $, element, show } from "./dom.js";
import { number } from "./format.js";
import { poll, read } from "./gateway.js";

/** The replicas log each request for counts that they deny. */
const DENIED_LIFETIME_MS = 60_000;

let classes = [];
/** The OpenAPI document, and the latest request for it: its `promise`, and the `hashes` of the classes. */
let api, apiRequest;

/** Returns the class with that dotted or short name, as `/v1/classes` describes it. */
export const findClass = (name) => classes.find((it) => it.class === name || it.short_name === name);

/** Has the event "change" after each refresh. */
export const classEvents = new EventTarget();

export const classesLoaded = new Promise((resolve) => classEvents.addEventListener("change", resolve, { once: true }));

export function followClasses(signal) {
  let nextAt = 0;
  const refresh = async () => {
    if (performance.now() < nextAt) return;
    classes = await read("classes", {}, signal);
    if (classes[0].objects === null) nextAt = performance.now() + DENIED_LIFETIME_MS;
    showClasses();
    classEvents.dispatchEvent(new Event("change"));
  };
  // The badge reports an outage.
  poll(signal, 2000, refresh, () => {});
}

export function showClasses() {
  const selected = findClass(here().parameters.class);
  const item = (it) => {
    const properties = {
      href: address("objects", { class: it.class }),
      title: it.class,
      ariaCurrent: it === selected ? "page" : null,
    };
    const objects = it.objects !== null && element("span.count", {}, number(it.objects));
    return element("li", { key: it.class }, element("a", properties, element("span", {}, it.short_name), " ", objects));
  };
  // The classes that come with ConCoord are folded away while they have no objects.
  const isUsed = (it) => !it.class.startsWith("concoord.") || it.objects > 0 || it === selected;
  const others = classes.filter((it) => !isUsed(it));
  const summary = element("summary", {}, `${others.length} more`);
  show(
    $("#classes"),
    element("ul", {}, classes.filter(isUsed).map(item)),
    others.length > 0 && element("details", {}, summary, element("ul", {}, others.map(item))),
  );
}

/** Returns the OpenAPI document. It is large, so it is read again only when a class has changed. */
export async function loadApi() {
  await classesLoaded;
  const hashes = classes.map((it) => it.interface_hash).join();
  // Pages share the request, so none of them may abort it.
  if (apiRequest?.hashes !== hashes) apiRequest = { hashes, promise: read("openapi.json", {}, AbortSignal.any([])) };
  try {
    return (api = await apiRequest.promise);
  } catch (problem) {
    forgetApi();
    throw problem;
  }
}

export const forgetApi = () => (apiRequest = undefined);

const operationOf = (className, method) => api?.paths[`/v1/call/${findClass(className)?.short_name}/${method}`]?.post;

/** Returns the tag of a class in the OpenAPI document, once that is loaded. */
export const tagOf = (className) => api?.tags.find((it) => it["x-class"] === className || it.name === className);

/** Returns the enums and the classes with fields that the hosted code uses. */
export const valueClasses = () => api?.["x-value-classes"] ?? [];

export const indexesOf = (className) => tagOf(className)?.["x-indexes"] ?? {};

/** Returns the class of the objects that an attribute names, if an index says so. */
export const parentClassOf = (className, attribute) =>
  Object.values(indexesOf(className)).find((it) => it.references && it.attributes[0] === attribute)?.references;

/** Returns the indexes that refer to objects of a class, each with its own class and its first attribute. */
export const childIndexesOf = (className) =>
  classes.flatMap((child) =>
    Object.entries(indexesOf(child.class))
      .filter(([, it]) => it.references && it.references === findClass(className)?.class)
      .map(([index, it]) => ({ class: child.class, index, attribute: it.attributes[0] })),
  );

/** The operation that creates an object of a class with `__concoord_explicit__`. */
export const CREATE = "__concoordcreate__";

export const isExplicit = (className) => Boolean(operationOf(className, CREATE));

/** Returns the names of a method's parameters, as far as they are known. */
export function parametersOf(className, method) {
  return Object.keys(operationOf(className, method)?.requestBody.content["application/json"].schema.properties ?? {});
}

/** Whether a method of a built-in class acquires something. */
export function returnsFencingToken(className, method) {
  const reply = operationOf(className, method)?.responses[200].content["application/json"].schema;
  return findClass(className)?.built_in && reply?.properties.result.description?.startsWith("The fencing token");
}
