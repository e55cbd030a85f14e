package archive

import (
	"crypto/tls"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// newSimulatedBucketOptions points every endpoint at s, and removes all keys from the environment.
func newSimulatedBucketOptions(t *testing.T, s simnet.Service) BucketOptions {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_ENDPOINT_URL", s.URL)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", s.URL)
	t.Setenv("AWS_REGION", "test")
	transport := network.New(simnet.Of(t)).NewTransport(network.Command, &tls.Config{InsecureSkipVerify: true})
	return BucketOptions{Transport: transport, Timeout: 90 * time.Second, Warn: func(string) {}}
}

// newBucketLister returns a function that lists the bucket, with keys that it has to get first.
func newBucketLister(t *testing.T, o BucketOptions) func() error {
	return func() error {
		store, err := NewBucketStore("s3://backups", o)
		if err != nil {
			return err
		}
		for _, err := range store.list(t.Context(), "") {
			return err
		}
		return nil
	}
}

func TestDroppedPacketsToBucket(t *testing.T) {
	simnet.CheckSilence(t, 2*time.Minute, "<ListBucketResult/>", func(t *testing.T, s simnet.Service) func() error {
		o := newSimulatedBucketOptions(t, s)
		t.Setenv("AWS_ACCESS_KEY_ID", "id")
		t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
		return newBucketLister(t, o)
	})
}

func TestDroppedPacketsToTokenService(t *testing.T) {
	const answer = `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"/>` // also an empty listing
	simnet.CheckSilence(t, 2*time.Minute, answer, func(t *testing.T, s simnet.Service) func() error {
		o := newSimulatedBucketOptions(t, s)
		t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", s.CAFile) // any text serves as the token
		return newBucketLister(t, o)
	})
}

// A metadata service has a single address, and so nothing to move on to.
func TestDroppedPacketsToMetadataService(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		n := simnet.Of(t)
		drop := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { n.DropConnections("", "first") })
		o := newSimulatedBucketOptions(t, n.StartService("http/1.1", drop))
		o.MetadataTransport = o.Transport
		n.Hold("", "second")
		began := time.Now()
		err := newBucketLister(t, o)()
		if took := time.Since(began); err == nil || took < time.Second || took > 2*time.Minute {
			t.Errorf("after %v: %v", took, err)
		}
	})
}
