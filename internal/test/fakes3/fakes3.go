// Package fakes3 is an S3 server in memory, for tests that need a simulated clock or an odd server. It has pages
// of three objects, and demands Content-MD5 as Object Lock does. "make backup-s3" runs real servers.
package fakes3

import (
	"bytes"
	"crypto/md5"
	"crypto/rand"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// Server has one bucket, which is named "bucket". It checks no signatures.
type Server struct {
	sync.Mutex // guards the fields while requests may arrive

	Objects map[string]Object // by key
	Uploads map[string]Upload // by ID
	Skew    time.Duration     // of the server's clock
}

// Object is a stored object.
type Object struct {
	Body     []byte
	Modified time.Time
	Class    string // the storage class in listings
}

// Upload is an unfinished multipart upload.
type Upload struct {
	Key   string
	parts map[string][]byte // by number
}

// New returns a server with an empty bucket.
func New() *Server { return &Server{Objects: map[string]Object{}, Uploads: map[string]Upload{}} }

// Refuse answers with an error of S3.
func Refuse(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>refused</Message></Error>", code)
}

// ServeHTTP holds the lock while it writes, so w must not block. It also takes a client's request, whose body may be nil.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body) // a part of a body fails the checksum
	}
	sum := md5.Sum(body)
	s.Lock()
	defer s.Unlock()
	key := strings.TrimPrefix(r.URL.Path, "/bucket/")
	query := r.URL.Query()
	id := query.Get("uploadId")
	switch object, exists := s.Objects[key]; {
	case r.Method == http.MethodPut && r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(sum[:]):
		Refuse(w, http.StatusBadRequest, "InvalidRequest")
	case id != "" && s.Uploads[id].Key != key:
		Refuse(w, http.StatusNotFound, "NoSuchUpload")
	case id != "" || query.Has("uploads"):
		s.serveUpload(w, r, key, body)
	case query.Has("lifecycle"):
		Refuse(w, http.StatusNotFound, "NoSuchLifecycleConfiguration")
	case key == "":
		s.writePage(w, query.Get("prefix"), max(query.Get("continuation-token"), query.Get("start-after")))
	case r.Method == http.MethodPut:
		s.Objects[key] = Object{Body: body, Modified: time.Now().Add(s.Skew)}
	case r.Method == http.MethodDelete:
		delete(s.Objects, key)
		w.WriteHeader(http.StatusNoContent)
	case !exists:
		Refuse(w, http.StatusNotFound, "NoSuchKey")
	default:
		http.ServeContent(w, r, "", object.Modified, bytes.NewReader(object.Body))
	}
}

func (s *Server) writePage(w io.Writer, prefix, after string) {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(s.Objects)), func(k string) bool { return !strings.HasPrefix(k, prefix) || k <= after })
	fmt.Fprint(w, "<ListBucketResult>")
	if len(keys) > 3 {
		keys = keys[:3]
		fmt.Fprintf(w, "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", keys[2])
	}
	for _, key := range keys {
		fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified><StorageClass>%s</StorageClass></Contents>",
			key, len(s.Objects[key].Body), s.Objects[key].Modified.Format(time.RFC3339), s.Objects[key].Class)
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

func (s *Server) serveUpload(w http.ResponseWriter, r *http.Request, key string, body []byte) {
	switch id := r.URL.Query().Get("uploadId"); {
	case r.Method == http.MethodGet:
		fmt.Fprint(w, "<Result>")
		for id, upload := range s.Uploads {
			fmt.Fprintf(w, "<Upload><Key>%s</Key><UploadId>%s</UploadId></Upload>", upload.Key, id)
		}
		fmt.Fprint(w, "</Result>")
	case id == "":
		id = rand.Text()
		s.Uploads[id] = Upload{key, map[string][]byte{}}
		fmt.Fprintf(w, "<Result><UploadId>%s</UploadId></Result>", id)
	case r.Method == http.MethodPut:
		s.Uploads[id].parts[r.URL.Query().Get("partNumber")] = body
	case r.Method == http.MethodDelete:
		delete(s.Uploads, id)
		w.WriteHeader(http.StatusNoContent)
	default:
		var list struct{ Part []struct{ PartNumber string } }
		if xml.Unmarshal(body, &list) != nil {
			Refuse(w, http.StatusBadRequest, "MalformedXML")
			return
		}
		object := Object{Modified: time.Now().Add(s.Skew)}
		for _, part := range list.Part {
			object.Body = append(object.Body, s.Uploads[id].parts[part.PartNumber]...)
		}
		s.Objects[key] = object
		delete(s.Uploads, id)
		fmt.Fprint(w, "<Result><Bucket>bucket</Bucket></Result>")
	}
}
