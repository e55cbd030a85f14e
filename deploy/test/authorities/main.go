// Command authorities serves a Sigstore with new keys, against which cosign can sign without keys. It certifies any identity.
package main

import (
	"flag"
	"log"
	"net/http"

	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:5555", "address of all services")
	flag.Parse()
	log.Fatal(http.ListenAndServe(*listen, sigstoretest.New().Handler()))
}
