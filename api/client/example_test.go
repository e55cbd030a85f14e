package client_test

import (
	"context"
	"fmt"
	"log"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// This example keeps the base images in a zone, and handles a refusal.
func Example() {
	server, stop := startExampleMesh() // a URL such as https://registry.example
	defer stop()

	ctx := context.Background()
	mesh := client.New(client.Config{Server: server, Account: "ann", Password: "a long password"})

	if _, err := mesh.AddPin(ctx, admin.Pin{Zone: "ship", Repo: "base/**"}); err != nil {
		log.Fatal(err)
	}
	list, err := mesh.Pins(ctx)
	if err != nil {
		log.Fatal(err)
	}
	for _, pin := range list.Pins {
		fmt.Println(pin.Zone, "keeps", pin.Repo)
	}

	_, err = mesh.RemovePin(ctx, admin.Pin{Zone: "shop", Repo: "base/**"})
	if client.StatusCode(err) == http.StatusNotFound {
		fmt.Println("shop has no such pin")
	}
	// Output:
	// ship keeps base/**
	// shop has no such pin
}
