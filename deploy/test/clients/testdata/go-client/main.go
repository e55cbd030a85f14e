// This program follows "Go client" in docs/reference/api.md of version 0.10.0. Do not change it to make it compile.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func main() {
	ctx := context.Background()
	mesh := client.New(client.Config{
		Server:   os.Args[1],
		Account:  os.Args[2],
		Password: os.Getenv("PASSWORD"),
		OnProgress: func(p client.Progress) {
			fmt.Printf("progress: %q, %d of %d\n", p.Step, p.Done, p.Total)
		},
	})

	_, err := mesh.AddPin(ctx, admin.Pin{Zone: "default", Repo: "base/**"})
	if client.StatusCode(err) == http.StatusForbidden {
		fmt.Println("not an administrator")
		return
	}
	if err != nil {
		log.Fatal(err)
	}

	broken, err := mesh.BrokenImages(ctx, "")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("broken images:", len(broken.Images))
	fmt.Println("reason for a blocked image:", sitelist.ReasonBlocked)
}
