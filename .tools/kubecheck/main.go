// Command kubecheck reads Kubernetes manifests on standard input and fails if a cluster would refuse
// one or could not run it. It stands in for the API server and the kubelet where no cluster is at hand.
//
//	main.go     flags, and strict decoding
//	objects.go  names, labels and selectors
//	pods.go     references within and from pods, and the Pod Security Standard "restricted"
//	upgrade.go  -previous: fields that an upgrade must not change
//	node.go     -node: the files and the environment of the first node
package main

import (
	"bufio"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	rbac "k8s.io/api/rbac/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/json"
	"k8s.io/apimachinery/pkg/util/yaml"
)

// elsewhere are kinds of operators, whose fields are not known here.
var elsewhere = map[string]bool{"ServiceMonitor": true, "PrometheusRule": true}

// object is a decoded manifest.
type object interface {
	runtime.Object
	meta.Object
}

// describe returns KIND/NAME, which is unique in a namespace.
func describe(o object) string { return o.GetObjectKind().GroupVersionKind().Kind + "/" + o.GetName() }

func main() {
	previous := flag.String("previous", "", "file with the manifests that these replace")
	nodeDir := flag.String("node", "", "directory for the files and the environment of the StatefulSet's first pod")
	flag.Parse()
	if err := run(*previous, *nodeDir); err != nil {
		fmt.Fprintln(os.Stderr, "kubecheck:", err)
		os.Exit(1)
	}
}

func run(previous, nodeDir string) error {
	objects, err := decode(os.Stdin)
	if err != nil {
		return err
	}
	errs := append(checkObjects(objects), checkSelectors(objects)...)
	for _, o := range objects {
		for _, err := range checkPod(o) {
			errs = append(errs, fmt.Errorf("%s: %w", describe(o), err))
		}
	}
	if previous != "" {
		errs = append(errs, checkUpgrade(previous, objects))
	}
	if nodeDir != "" {
		errs = append(errs, writeNode(nodeDir, objects))
	}
	return errors.Join(errs...)
}

// decode refuses an unknown kind, an unknown or repeated field, and a value of the wrong type.
func decode(in io.Reader) (objects []object, err error) {
	scheme := runtime.NewScheme()
	builder := runtime.NewSchemeBuilder(apps.AddToScheme, batch.AddToScheme, core.AddToScheme, networking.AddToScheme, policy.AddToScheme, rbac.AddToScheme)
	if err := builder.AddToScheme(scheme); err != nil {
		return nil, err
	}
	decoder := json.NewSerializerWithOptions(json.DefaultMetaFactory, scheme, scheme, json.SerializerOptions{Yaml: true, Strict: true})
	var errs []error
	for docs := yaml.NewYAMLReader(bufio.NewReader(in)); ; {
		doc, err := docs.Read()
		if err == io.EOF {
			return objects, errors.Join(errs...)
		}
		if err != nil {
			return nil, err
		}
		if empty(doc) {
			continue
		}
		decoded, kind, err := decoder.Decode(doc, nil, nil)
		switch {
		case kind != nil && elsewhere[kind.Kind]:
		case err != nil:
			errs = append(errs, err)
		default:
			objects = append(objects, decoded.(object))
		}
	}
}

// empty reports whether a document has nothing but comments.
func empty(doc []byte) bool {
	for line := range bytes.Lines(doc) {
		line = bytes.TrimSpace(line)
		if len(line) > 0 && line[0] != '#' && !bytes.Equal(line, []byte("---")) {
			return false
		}
	}
	return true
}
