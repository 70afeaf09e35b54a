package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"strings"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// login is how a client proves who it is: CLIENT_LOGIN="MECHANISM USER PASSWORD AUTHORITY".
type login struct {
	mechanism, user, password string
	tls                       *tls.Config
}

// theLogin is nil without one.
func theLogin() *login {
	words := strings.Fields(os.Getenv("CLIENT_LOGIN"))
	if len(words) == 0 {
		return nil
	}
	authority, err := os.ReadFile(words[3])
	must(err, "reading "+words[3])
	roots := x509.NewCertPool()
	require(roots.AppendCertsFromPEM(authority), "no certificate in %s", words[3])
	return &login{words[0], words[1], words[2], &tls.Config{RootCAs: roots}}
}

func (l *login) franz() []kgo.Opt {
	if l == nil {
		return nil
	}
	if l.mechanism == "SSL" {
		certificate, err := tls.LoadX509KeyPair(l.password, l.password)
		must(err, "reading "+l.password)
		l.tls.Certificates = []tls.Certificate{certificate}
		return []kgo.Opt{kgo.DialTLSConfig(l.tls)}
	}
	mechanism := plain.Auth{User: l.user, Pass: l.password}.AsMechanism()
	if l.mechanism == "SCRAM-SHA-256" {
		mechanism = scram.Auth{User: l.user, Pass: l.password}.AsSha256Mechanism()
	}
	return []kgo.Opt{kgo.DialTLSConfig(l.tls), kgo.SASL(mechanism)}
}

// sarama logs in with PLAIN; for SCRAM it needs another library.
func (l *login) sarama(config *sarama.Config) {
	if l == nil {
		return
	}
	config.Net.TLS.Enable, config.Net.TLS.Config = true, l.tls
	config.Net.SASL.Enable, config.Net.SASL.Mechanism = true, sarama.SASLTypePlaintext
	config.Net.SASL.User, config.Net.SASL.Password = l.user, l.password
	if !config.Version.IsAtLeast(sarama.V1_0_0_0) {
		// Before KIP-152, tokens have no header.
		config.Net.SASL.Version, config.ApiVersionsRequest = sarama.SASLHandshakeV0, false
	}
}
