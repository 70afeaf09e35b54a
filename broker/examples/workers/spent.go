// Adds up what each customer has spent. Run: go run spent.go [PORT]
package main

import (
	"encoding/json"
	"log"
	"net/http"
	"os"
	"strconv"
)

type object = map[string]any

type item struct {
	Key    string
	State  int64
	Events []struct{ Value map[string]json.RawMessage }
}

func handle(item item) object {
	spent, results := item.State, []any{}
	for _, event := range item.Events {
		if total, err := strconv.ParseInt(string(event.Value["total"]), 10, 64); err == nil {
			spent += total
			results = append(results, []object{{"value": object{"customer": item.Key, "spent": spent}}})
		} else {
			results = append(results, object{"error": "total is not a whole number"})
		}
	}
	return object{"state": spent, "results": results}
}

func serve(response http.ResponseWriter, request *http.Request) {
	var call struct{ Items []item }
	if err := json.NewDecoder(request.Body).Decode(&call); err != nil {
		http.Error(response, err.Error(), http.StatusBadRequest)
		return
	}
	var items []object
	for _, item := range call.Items {
		items = append(items, handle(item))
	}
	json.NewEncoder(response).Encode(object{"items": items})
}

func main() {
	port := append(os.Args, "8000")[1]
	log.Fatal(http.ListenAndServe("127.0.0.1:"+port, http.HandlerFunc(serve)))
}
