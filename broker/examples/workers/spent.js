// Adds up what each customer has spent. Run: node spent.js [PORT]
const http = require("node:http");
const { json } = require("node:stream/consumers");

function handle(item) {
  let spent = item.state ?? 0;
  const results = item.events.map(({ value }) => {
    if (!Number.isSafeInteger(value.total)) return { error: "total is not a whole number" };
    spent += value.total;
    return [{ value: { customer: item.key, spent } }];
  });
  return { state: spent, results };
}

http.createServer(async (request, response) => {
  try {
    const call = await json(request);
    response.end(JSON.stringify({ items: call.items.map(handle) }));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}).listen(process.argv[2] ?? 8000, "127.0.0.1");
