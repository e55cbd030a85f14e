package archive

import (
	"cmp"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// selectCredentials returns the first source of keys that is configured. If that source fails, no other is tried,
// so that the error names the cause.
func selectCredentials(region string, o BucketOptions, retry *retryRule, terms messageTerms) (credentials.Provider, error) {
	if err := checkKeyIsWhole(); err != nil {
		return nil, err
	}
	switch {
	case os.Getenv("AWS_ACCESS_KEY_ID") != "":
		return &credentials.EnvAWS{}, nil
	case os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "": // with this variable, IAM asks only the token service
		return newTokenService(region, keyTransport{o.Transport, retry}), nil
	case o.MetadataTransport != nil:
		return newMetadataService(keyTransport{o.MetadataTransport, retry}), nil
	}
	return nil, errors.New("there is no key for the bucket: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
		"or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, or add " + terms.instanceRole)
}

// keyService gets and renews the key of a role. It marks its failures, which the library returns as those of a
// request to the bucket.
type keyService struct {
	*credentials.IAM
	name     string
	settings string // what the user should check after a refusal
}

func newTokenService(region string, transport keyTransport) keyService {
	client := &http.Client{
		Transport: transport,
		// A redirect would take the token to another server.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	endpoint := cmp.Or(os.Getenv("AWS_ENDPOINT_URL_STS"), os.Getenv("AWS_ENDPOINT_URL"))
	return keyService{
		IAM:      &credentials.IAM{Endpoint: endpoint, Region: region, Client: client},
		name:     "the token service (STS)",
		settings: "AWS_WEB_IDENTITY_TOKEN_FILE, AWS_ROLE_ARN, the role's trust policy and AWS_ENDPOINT_URL_STS",
	}
}

func newMetadataService(transport keyTransport) keyService {
	endpoint := strings.TrimSuffix(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
	return keyService{
		IAM:      &credentials.IAM{Endpoint: endpoint, Client: &http.Client{Transport: transport}},
		name:     "the metadata service",
		settings: "that the instance or container has a role, and may use that service",
	}
}

// RetrieveWithCredContext implements credentials.Provider.
func (s keyService) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	key, err := s.IAM.RetrieveWithCredContext(cc)
	if err != nil {
		return key, keyError{s, err}
	}
	return key, nil
}

// keyError means that a request was not sent to the bucket, because there is no key to sign it with.
type keyError struct {
	service keyService
	cause   error
}

// Error implements error.
func (e keyError) Error() string { return fmt.Sprintf("no key from %s: %v", e.service.name, e.cause) }

// Unwrap returns the failure of the service.
func (e keyError) Unwrap() error { return e.cause }

func (e keyError) suggestRemedy(terms messageTerms) string {
	if isTransient(e.cause) {
		return "check that service" + terms.repeatAdvice
	}
	return "check " + e.service.settings
}

// keyTransport sends one attempt to a keyService. It turns a refusal into a keyRefusal, because the library's
// errors have either the status or the code, but never both.
type keyTransport struct {
	next http.RoundTripper
	rule *retryRule
}

// RoundTrip implements http.RoundTripper.
func (t keyTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.rule.sendAttempt(t.next, req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode < http.StatusBadRequest {
		return resp, nil
	}
	defer resp.Body.Close()
	const maxRefusalSize = 16 << 10
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxRefusalSize))
	if err != nil {
		return nil, err
	}
	return nil, keyRefusal{resp.StatusCode, string(body)}
}

// keyRefusal is an error response of a keyService.
type keyRefusal struct {
	status int
	body   string
}

// Error quotes only the code and the message of the body, because a proxy's page may repeat the request's token.
func (e keyRefusal) Error() string {
	type reason struct{ Code, Message string }
	var body struct {
		reason        // in the format of S3
		Error  reason // in the format of STS
	}
	_ = xml.Unmarshal([]byte(e.body), &body) // any other format leaves only the status
	found := cmp.Or(body.Error, body.reason)
	if found.Code == "" {
		return fmt.Sprintf("it answered %d", e.status)
	}
	return fmt.Sprintf("it answered %d %.300q", e.status, found.Code+": "+found.Message)
}

// transientKeyRefusal matches the passing failures that come with the status 400. The last one has the code
// InvalidIdentityToken, like a wrong token, but means that the identity provider did not answer in time.
var transientKeyRefusal = regexp.MustCompile(`Throttl|RequestLimitExceeded|TooManyRequests|SlowDown|RequestTimeout|IDPCommunicationError|retrieve verification key`)

func (e keyRefusal) isTransient() bool {
	return isTransientStatus(e.status) || transientKeyRefusal.MatchString(e.body)
}
