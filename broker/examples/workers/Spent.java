// Adds up what each customer has spent. Run, with org.json:json: java -cp json.jar Spent.java [PORT]
import com.sun.net.httpserver.HttpServer;
import org.json.*;

Map<String, Object> handle(JSONObject item) {
    long spent = item.optLong("state");
    var results = new JSONArray();
    for (var event : item.getJSONArray("events")) {
        var total = ((JSONObject) event).getJSONObject("value").opt("total");
        if (total instanceof Integer || total instanceof Long) {
            spent += ((Number) total).longValue();
            results.put(List.of(Map.of("value", Map.of("customer", item.get("key"), "spent", spent))));
        } else {
            results.put(Map.of("error", "total is not a whole number"));
        }
    }
    return Map.of("state", spent, "results", results);
}

void main(String[] args) throws Exception {
    System.setProperty("sun.net.httpserver.nodelay", "true"); // Otherwise each response waits 40 ms.
    int port = args.length > 0 ? Integer.parseInt(args[0]) : 8000;
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", port), 0);
    server.createContext("/", exchange -> {
        var items = new JSONArray();
        var call = new JSONObject(new JSONTokener(exchange.getRequestBody()));
        call.getJSONArray("items").forEach(item -> items.put(handle((JSONObject) item)));
        var response = new JSONObject().put("items", items).toString().getBytes(StandardCharsets.UTF_8);
        exchange.sendResponseHeaders(200, response.length);
        exchange.getResponseBody().write(response);
        exchange.close();
    });
    server.start();
}
