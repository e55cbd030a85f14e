//go:build unix

// Command edgefloor measures how the CPU time of a change grows with the number of sites at a bare
// centre: net/http with TLS and HTTP/2, which only holds polls and discards reports. It is the floor
// for the same row of edge-scale.sh, and uses the same method.
//
//	edgefloor [FEW MANY]
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"
)

const (
	rounds = 20
	// smallCentres is limited by the open files of this process, which holds the connections of all sites.
	smallCentres = 5
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	if len(args) == 1 && args[0] == "serve" {
		return serveBare()
	}
	if len(args) == 0 {
		args = []string{"1000", "10000"}
	}
	few, fewErr := strconv.Atoi(args[0])
	many, manyErr := strconv.Atoi(args[len(args)-1])
	if len(args) != 2 || cmp.Or(fewErr, manyErr) != nil || few < 1 || many <= few {
		return errors.New("usage: edgefloor [FEW MANY]")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
	defer cancel()
	var centres []*centre
	for i := range 1 + smallCentres {
		c := &centre{sites: few}
		if i == 0 {
			c.sites = many
		}
		defer c.stop()
		if err := c.start(ctx); err != nil {
			return err
		}
		centres = append(centres, c)
	}
	used := map[int]time.Duration{} // by the number of sites
	for round := range 1 + rounds {
		for _, c := range centres {
			cpu, err := c.measureChange(ctx)
			if err != nil {
				return err
			}
			if round > 0 { // the first one warms up
				used[c.sites] += cpu
			}
		}
	}
	small, large := used[few].Seconds()/rounds/smallCentres, used[many].Seconds()/rounds
	fmt.Printf("CPU of a change at a bare centre: %.3f s with %d sites, %.3f s with %d: %.2f times\n", small, few, large, many, large/small)
	return nil
}
