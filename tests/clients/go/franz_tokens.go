package main

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
)

// franzTokens logs in with tokens, and reads back each record that it writes.
func franzTokens(bootstrap, topic, records, endpoint, id, secret string) {
	token := func(context.Context) (oauth.Auth, error) {
		form := url.Values{"grant_type": {"client_credentials"}, "client_id": {id}, "client_secret": {secret}}
		response, err := http.PostForm(endpoint, form)
		must(err, "requesting a token")
		defer response.Body.Close()
		var grant struct {
			Token string `json:"access_token"`
		}
		must(json.NewDecoder(response.Body).Decode(&grant), "reading a token")
		return oauth.Auth{Zid: id, Token: grant.Token, Extensions: map[string]string{"traceId": "7"}}, nil
	}
	client := franzClient(bootstrap, kgo.SASL(oauth.Oauth(token)), kgo.ConsumeTopics(topic))
	defer client.Close()
	count, err := strconv.Atoi(records)
	must(err, "reading the number of records")
	ctx := context.Background()
	for number := range count {
		written := strconv.Itoa(number)
		must(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(written)}).FirstErr(), "writing")
		fetches := client.PollRecords(ctx, 1)
		must(fetches.Err(), "reading")
		require(string(fetches.Records()[0].Value) == written, "record %s is missing", written)
		time.Sleep(100 * time.Millisecond)
	}
}
