package main

import (
	"net/http"
	"sync/atomic"
)

// roundRobin sends each request to the next backend, like a load balancer whose own link is no limit.
type roundRobin struct {
	backends []string // HOST:PORT
	requests atomic.Uint64
}

func (r *roundRobin) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.URL.Host = r.backends[r.requests.Add(1)%uint64(len(r.backends))]
	return http.DefaultTransport.RoundTrip(req)
}
