package kubeapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/network"
)

// ServiceAccountDir is the directory in which Kubernetes mounts the files token, namespace and ca.crt.
const ServiceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

const (
	requestTimeout = 30 * time.Second
)

// Client sends requests to the Kubernetes API. It reads its files for each request, because Kubernetes
// replaces them. It uses no proxy and follows no redirect, so a token goes only to Server.
type Client struct {
	Server    string // URL of the API
	CAFile    string
	Namespace string // of the pod

	// TokenFiles are tried in order while the API answers 401. A pod's own token also ends when the
	// pod is deleted by force, so only a second one, from a Secret, shows that the account is gone.
	TokenFiles []string

	network network.Network
}

// InCluster returns a client for the pod's service account, whose files are in accountDir.
func InCluster(accountDir string) (*Client, error) {
	host := os.Getenv("KUBERNETES_SERVICE_HOST")
	port := os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("this is not a Kubernetes pod: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set")
	}
	namespace, err := os.ReadFile(filepath.Join(accountDir, "namespace"))
	if err != nil {
		return nil, fmt.Errorf("the pod has no service account: %w", err)
	}
	return &Client{
		Server: "https://" + net.JoinHostPort(host, port), CAFile: filepath.Join(accountDir, "ca.crt"),
		Namespace: strings.TrimSpace(string(namespace)), TokenFiles: []string{filepath.Join(accountDir, "token")},
	}, nil
}

// Object is an answer of the API, with the fields that the commands read.
type Object struct {
	Kind            string
	Metadata        struct{ DeletionTimestamp, UID string }
	Spec            struct{ ClusterIP string }
	Status          objectStatus
	Reason, Message string // of a refusal, whose Kind is Status

	StatusCode int `json:"-"`
}

// objectStatus is the status of a DaemonSet.
type objectStatus struct{ DesiredNumberScheduled int }

// UnmarshalJSON ignores the status of a refusal, which is a string.
func (s *objectStatus) UnmarshalJSON(data []byte) error {
	if !bytes.HasPrefix(data, []byte("{")) {
		return nil
	}
	return json.Unmarshal(data, (*struct{ DesiredNumberScheduled int })(s))
}

// Refusal returns the answer as an error.
func (o Object) Refusal() error {
	return fmt.Errorf("the Kubernetes API answered %d %s: %.500q", o.StatusCode, http.StatusText(o.StatusCode), o.Message)
}

// Get returns the object at path, or the API's refusal. An answer without an object is an error.
func (c *Client) Get(ctx context.Context, path string) (Object, error) {
	return c.send(ctx, http.MethodGet, path, nil, decodeObject)
}

// Create adds object to the collection at path. The result is as for Get.
func (c *Client) Create(ctx context.Context, path string, object any) (Object, error) {
	body, err := json.Marshal(object)
	if err != nil {
		return Object{}, err
	}
	return c.send(ctx, http.MethodPost, path, body, decodeObject)
}

// objectDecoder reads the body of a response into o.
type objectDecoder func(body *json.Decoder, o *Object) error

func decodeObject(body *json.Decoder, o *Object) error { return body.Decode(o) }

// send uses decode for the body of a response with status 200.
func (c *Client) send(ctx context.Context, method, path string, body []byte, decode objectDecoder) (o Object, err error) {
	for _, file := range c.TokenFiles {
		if o, err = c.sendWithToken(ctx, method, path, body, file, decode); err != nil || o.StatusCode != http.StatusUnauthorized {
			break
		}
	}
	return o, err
}

func (c *Client) sendWithToken(
	ctx context.Context, method, path string, body []byte, tokenFile string, decode objectDecoder,
) (o Object, err error) {
	token, err := os.ReadFile(tokenFile)
	if err != nil {
		return o, err
	}
	authorities, err := os.ReadFile(c.CAFile)
	if err != nil {
		return o, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, c.Server+path, bytes.NewReader(body))
	if err != nil {
		return o, err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authorities)
	transport := c.network.NewTransport(network.Command, &tls.Config{RootCAs: roots})
	transport.DisableKeepAlives = true
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return o, fmt.Errorf("%s: %w", c.Server, err)
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		decode = decodeObject
	}
	limited := &io.LimitedReader{R: resp.Body, N: maxListSize}
	err = decode(json.NewDecoder(limited), &o)
	if limited.N == 0 {
		return Object{}, fmt.Errorf("the answer of %s is larger than %d MiB", c.Server, maxListSize>>20)
	}
	if err != nil || o.Kind == "" {
		return Object{}, fmt.Errorf("%s answered %s without a Kubernetes object", c.Server, resp.Status)
	}
	o.StatusCode = resp.StatusCode
	return o, nil
}
