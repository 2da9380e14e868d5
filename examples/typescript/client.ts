// A client whose types are generated from the gateway's OpenAPI document. It needs Node.js 26.
// With `concoord dev`:
//
//   export GATEWAY=http://127.0.0.1:8140 TOKEN=concoord-token-...
//   curl -H "Authorization: Bearer $TOKEN" $GATEWAY/v1/openapi.json -o openapi.json
//   npm install && npm start
//
// The generator needs TypeScript 5, so `npm start` lets `npx` install the generator separately.

import { randomUUID } from "node:crypto";
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

const api = createClient<paths>({
  baseUrl: process.env.GATEWAY,
  headers: { Authorization: `Bearer ${process.env.TOKEN}` },
});

const params = { query: { name: "downloads" }, header: { "Idempotency-Key": randomUUID() } };
// Both attempts have the same key, so the counter changes once.
for (const attempt of [1, 2]) {
  const { data, error } = await api.POST("/v1/call/Counter/add_and_get", { params, body: { delta: 5 } });
  if (error) throw new Error(error.detail);
  const downloads: number = data.result;
  console.log(`attempt ${attempt}: ${downloads}`);
}

// Read-only methods have a GET. With `plain`, dates and records arrive as their types say.
const read = await api.GET("/v1/call/Counter/get", { params: { query: { name: "downloads", plain: true } } });
console.log(`read: ${read.data?.result}`);

// @ts-expect-error: the compiler knows that `delta` is a number.
const mistake = () => api.POST("/v1/call/Counter/add_and_get", { body: { delta: "five" } });
