// Command meshbench has the parts of mesh-bench.sh that a shell cannot do:
//
//	meshbench bare DIR PUBLIC PEER [NEXT]    the least that a node can do with a blob (bare.go)
//	meshbench delay LISTEN TARGET ROUNDTRIP  a TCP proxy with a delay (delay.go)
//	meshbench cpu WORK BLOBS NODE...         CPU seconds per GiB of pushes or first pulls (cpu.go)
//	meshbench hash                           CPU seconds per GiB of SHA-256
package main

import (
	"errors"
	"log"
	"os"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	switch n := len(args); {
	case n >= 4 && args[0] == "bare":
		return serveBare(args[1], args[2], args[3], append(args, "")[4])
	case n == 4 && args[0] == "delay":
		return serveDelayed(args[1], args[2], args[3])
	case n >= 5 && args[0] == "cpu":
		return printTransferCPU(args[1], args[2], args[3:])
	case n == 1 && args[0] == "hash":
		return printHashCPU()
	}
	return errors.New("usage: meshbench bare|delay|cpu|hash ARGUMENTS")
}
