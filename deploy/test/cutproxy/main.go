// Command cutproxy forwards TCP connections, and breaks each once it has carried some bytes. It prints a line for each cut.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"sync/atomic"
	"time"
)

type proxy struct {
	backend  string
	after    int64
	maxCuts  int64
	outage   time.Duration
	isSilent bool

	cuts    atomic.Int64
	lastCut atomic.Int64 // Unix time in nanoseconds
}

func main() {
	var p proxy
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	flag.StringVar(&p.backend, "backend", "", "host:port of the server")
	flag.Int64Var(&p.after, "after", math.MaxInt64, "bytes in one direction after which a connection is cut")
	flag.Int64Var(&p.maxCuts, "cuts", math.MaxInt64, "how many connections are cut")
	flag.DurationVar(&p.outage, "outage", 0, "how long new connections fail after each cut")
	flag.BoolVar(&p.isSilent, "silent", false, "let connections hang in the outage, instead of closing them")
	flag.Parse()

	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go p.serve(client)
	}
}

func (p *proxy) serve(client net.Conn) {
	defer client.Close()
	if p.restOfOutage() > 0 {
		p.hangIfSilent()
		return
	}
	server, err := net.Dial("tcp", p.backend)
	if err != nil {
		return
	}
	defer server.Close()

	ended := make(chan struct{}, 2)
	go p.forward(server, client, ended)
	go p.forward(client, server, ended)
	<-ended
}

// forward copies one direction until it ends or is cut.
func (p *proxy) forward(to, from net.Conn, ended chan<- struct{}) {
	defer func() { ended <- struct{}{} }()
	if _, err := io.CopyN(to, from, p.after); err != nil {
		return
	}
	if p.cuts.Add(1) > p.maxCuts {
		_, _ = io.Copy(to, from) // the connection ends either way
		return
	}

	p.lastCut.Store(time.Now().UnixNano())
	fmt.Println("cut")
	p.hangIfSilent()
}

func (p *proxy) restOfOutage() time.Duration {
	return time.Until(time.Unix(0, p.lastCut.Load()).Add(p.outage))
}

func (p *proxy) hangIfSilent() {
	if p.isSilent {
		time.Sleep(p.restOfOutage())
	}
}
