package main

import "time"

const (
	copierGroup = "copiers"
	// The most records in one transaction.
	copiedMax = 50
	// Every so many transactions, one is aborted and repeated.
	abortEvery         = 7
	sessionTimeout     = 6 * time.Second
	transactionTimeout = 10 * time.Second
)

// copier has the arguments of a program that copies records in transactions. It ends at the first error,
// and is then started again: the next instance aborts what this one has left open.
type copier struct{ bootstrap, source, target, transactionalID string }

var copiers = map[string]func(copier){"franz": franzCopy, "confluent": confluentCopy}
