package archive

import (
	"bytes"
	"crypto/rand"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fakeS3 is a transport with one bucket in memory, for what needs a simulated clock or an odd server. It has pages
// of three objects, and demands Content-MD5 as Object Lock does. "make backup-s3" runs real servers.
type fakeS3 struct {
	mu      sync.Mutex
	objects map[string]fakeObject
	uploads map[string]fakeUpload // by ID
	skew    time.Duration         // of the server's clock
}

type fakeObject struct {
	body     []byte
	modified time.Time
	class    string
}

type fakeUpload struct {
	key   string
	parts map[string][]byte // by number
}

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// setAWSVariables replaces the user's variables with an endpoint on loopback and these, given as NAME=VALUE.
func setAWSVariables(t *testing.T, variables ...string) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	for _, v := range append([]string{"AWS_ENDPOINT_URL=http://127.0.0.1:1", "AWS_REGION=test"}, variables...) {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv(name, value)
	}
}

func withFakeS3(t *testing.T, test func(*testing.T, *fakeS3)) {
	setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret")
	synctest.Test(t, func(t *testing.T) {
		test(t, &fakeS3{objects: map[string]fakeObject{}, uploads: map[string]fakeUpload{}})
	})
}

// testTimeout is the default of --s3-timeout.
const testTimeout = 5 * time.Minute

func openBucket(folder string, send transportFunc) Store {
	return must(NewBucketStore("s3://bucket/"+folder, BucketOptions{Transport: send, Timeout: testTimeout, Warn: func(string) {}}))
}

func refuse(status int, code string) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>refused</Message></Error>", code)
	return w.Result(), nil
}

func (s *fakeS3) send(r *http.Request) (*http.Response, error) {
	var body []byte
	if r.Body != nil {
		body = must(io.ReadAll(r.Body))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	key := strings.TrimPrefix(r.URL.Path, "/bucket/")
	query := r.URL.Query()
	id := query.Get("uploadId")
	w := httptest.NewRecorder()
	switch object, exists := s.objects[key]; {
	case r.Method == http.MethodPut && r.Header.Get("Content-MD5") != computeContentMD5(body):
		return refuse(http.StatusBadRequest, "InvalidRequest")
	case id != "" && s.uploads[id].key != key:
		return refuse(http.StatusNotFound, "NoSuchUpload")
	case id != "" || query.Has("uploads"):
		s.serveUpload(w, r, key, body)
	case key == "":
		s.writePage(w, query.Get("prefix"), max(query.Get("continuation-token"), query.Get("start-after")))
	case r.Method == http.MethodPut:
		s.objects[key] = fakeObject{body: body, modified: time.Now().Add(s.skew)}
	case r.Method == http.MethodDelete:
		delete(s.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case !exists:
		return refuse(http.StatusNotFound, "NoSuchKey")
	default:
		http.ServeContent(w, r, "", object.modified, bytes.NewReader(object.body))
	}
	return w.Result(), nil
}

func (s *fakeS3) writePage(w io.Writer, prefix, after string) {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(s.objects)), func(k string) bool { return !strings.HasPrefix(k, prefix) || k <= after })
	fmt.Fprint(w, "<ListBucketResult>")
	if len(keys) > 3 {
		keys = keys[:3]
		fmt.Fprintf(w, "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", keys[2])
	}
	for _, key := range keys {
		fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified><StorageClass>%s</StorageClass></Contents>",
			key, len(s.objects[key].body), s.objects[key].modified.Format(time.RFC3339), s.objects[key].class)
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

func (s *fakeS3) serveUpload(w http.ResponseWriter, r *http.Request, key string, body []byte) {
	switch id := r.URL.Query().Get("uploadId"); {
	case r.Method == http.MethodGet:
		fmt.Fprint(w, "<Result>")
		for id, upload := range s.uploads {
			fmt.Fprintf(w, "<Upload><Key>%s</Key><UploadId>%s</UploadId></Upload>", upload.key, id)
		}
		fmt.Fprint(w, "</Result>")
	case id == "":
		id = rand.Text()
		s.uploads[id] = fakeUpload{key, map[string][]byte{}}
		fmt.Fprintf(w, "<Result><UploadId>%s</UploadId></Result>", id)
	case r.Method == http.MethodPut:
		s.uploads[id].parts[r.URL.Query().Get("partNumber")] = body
	case r.Method == http.MethodDelete:
		delete(s.uploads, id)
		w.WriteHeader(http.StatusNoContent)
	default:
		var list struct{ Part []struct{ PartNumber string } }
		must(0, xml.Unmarshal(body, &list))
		object := fakeObject{modified: time.Now()}
		for _, part := range list.Part {
			object.body = append(object.body, s.uploads[id].parts[part.PartNumber]...)
		}
		s.objects[key] = object
		delete(s.uploads, id)
		fmt.Fprint(w, "<Result><Bucket>bucket</Bucket></Result>")
	}
}
