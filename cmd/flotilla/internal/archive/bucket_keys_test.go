package archive

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func answerWith(status int, body string) transportFunc {
	return func(*http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
}

func refuseToken(code, message string) transportFunc {
	const format = `<ErrorResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><Error><Code>%s</Code><Message>%s</Message></Error></ErrorResponse>`
	return answerWith(http.StatusBadRequest, fmt.Sprintf(format, code, message))
}

// issueKey answers as the token service or a container's metadata service does, with a key for an hour.
func issueKey(r *http.Request) (*http.Response, error) {
	format := `{"AccessKeyId":"role","SecretAccessKey":"s","Expiration":"%s"}`
	if r.Method == http.MethodPost {
		format = `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult>
			<Credentials><AccessKeyId>role</AccessKeyId><SecretAccessKey>s</SecretAccessKey><Expiration>%s</Expiration></Credentials>
			</AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`
	}
	return answerWith(http.StatusOK, fmt.Sprintf(format, time.Now().Add(time.Hour).Format(time.RFC3339)))(r)
}

// openBucketWithRole returns a store that gets its keys from the named service. It opens no connection.
func openBucketWithRole(t *testing.T, service string, keys, bucket transportFunc) Store {
	const address = "http://127.0.0.1:2"
	setAWSVariables(t, "AWS_ENDPOINT_URL_STS="+address, "AWS_EC2_METADATA_SERVICE_ENDPOINT="+address, "AWS_CONTAINER_CREDENTIALS_FULL_URI="+address)
	if service == "token service" {
		token := filepath.Join(t.TempDir(), "token")
		must(0, os.WriteFile(token, []byte("jwt"), 0o600))
		t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token)
	}
	send := transportFunc(func(r *http.Request) (*http.Response, error) {
		if r.URL.Port() == "2" {
			return keys(r)
		}
		return bucket(r)
	})
	return must(NewBucketStore("s3://bucket", BucketOptions{Transport: send, MetadataTransport: send, Timeout: testTimeout, Warn: func(string) {}}))
}

func TestKeysAreIssuedAndRenewedThroughOutages(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		for _, c := range []struct {
			service, want string
			fail          transportFunc
		}{
			{"token service", "Throttling: Rate exceeded", refuseToken("Throttling", "Rate exceeded")},
			{"token service", "IDPCommunicationError", refuseToken("IDPCommunicationError", "")},
			{"token service", "InvalidIdentityToken", refuseToken("InvalidIdentityToken", "Couldn't retrieve verification key from your identity provider")},
			{"token service", `503 "SlowDown`, slowDown},
			{"metadata service", "429", answerWith(http.StatusTooManyRequests, "")},
			{"metadata service", "400", answerWith(http.StatusBadRequest, "ThrottlingException")},
		} {
			var end time.Time
			store := openBucketWithRole(t, c.service, func(r *http.Request) (*http.Response, error) {
				if time.Now().Before(end) {
					return c.fail(r)
				}
				return issueKey(r)
			}, s3.send)
			for _, step := range []string{"first key", "renewal"} {
				end = time.Now().Add(time.Minute)
				if _, err := listSnapshots(t.Context(), store); err != nil {
					t.Errorf("%s, %s: %v", c.want, step, err)
				}
				time.Sleep(time.Hour)
			}
			end = time.Now().Add(time.Hour)
			_, err := listSnapshots(t.Context(), store)
			wantError(t, err, "(--s3-timeout): no key from the "+c.service)
			wantError(t, err, c.want)
		}
	})
}

func TestMistakesWithARoleEndTheCommandSoon(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		for _, c := range []struct {
			service, want string
			keys          transportFunc
		}{
			{"token service", "AWS_ROLE_ARN", refuseToken("InvalidIdentityToken", "Incorrect token audience")},
			{"token service", "AWS_ENDPOINT_URL_STS", answerWith(http.StatusOK, "<html lang=en>")},
			{"token service", "check that service", cutLink},
			{"token service", "check the server at", issueKey},
			{"metadata service", "has a role", answerWith(http.StatusNotFound, "")},
		} {
			began := time.Now()
			_, err := listSnapshots(t.Context(), openBucketWithRole(t, c.service, c.keys, cutLink))
			wantError(t, err, c.want)
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("it took %v: %v", took, err)
			}
		}
	})
}
