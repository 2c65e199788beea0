// Adds two routes to the recipe's Express application, and visits them over HTTP.
import { once } from "node:events";
import { app } from "./recipe.mjs";
import { serve } from "./serving.mjs";

app.get("/login/:name", (request, response, next) => {
  request.session.greeting = `Hello, ${request.params.name}`;
  // By itself express-session saves while it answers, and the visitor is not told if that fails.
  request.session.save((error) => (error ? next(error) : response.end()));
});
app.get("/", (request, response) => response.send(request.session.greeting));
const server = app.listen(0, "127.0.0.1");
await once(server, "listening");

async function visit(path, headers) {
  const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers });
  const text = await response.text();
  if (!response.ok) throw new Error(text);
  return { text, cookie: response.headers.get("set-cookie")?.split(";")[0] };
}

await serve({
  write: async (name) => (await visit(`/login/${name}`)).cookie,
  read: async (cookie) => (await visit("/", { cookie })).text,
});
