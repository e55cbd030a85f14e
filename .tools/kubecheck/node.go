package main

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
)

// writeNode writes the files that the kubelet would mount into the StatefulSet's first pod below dir,
// and its environment to dir/env, with paths that point there. The value of a secret is made from its
// name and key.
func writeNode(dir string, objects []object) error {
	var set *apps.StatefulSet
	configMaps := map[string]*core.ConfigMap{}
	for _, o := range objects {
		switch o := o.(type) {
		case *apps.StatefulSet:
			set = o
		case *core.ConfigMap:
			configMaps[o.Name] = o
		}
	}
	if set == nil {
		return errors.New("there is no StatefulSet")
	}
	pod := set.Spec.Template.Spec
	files := map[string]string{"env": formatEnv(pod.Containers[0].Env, set.Name+"-0", dir)}
	for _, mount := range pod.Containers[0].VolumeMounts {
		for _, v := range pod.Volumes {
			switch {
			case v.Name != mount.Name:
			case v.Secret != nil && mount.SubPath != "":
				files[mount.MountPath] = secretValue(v.Secret.SecretName, mount.SubPath)
			case v.Projected != nil && mount.SubPath == "":
				addProjectedFiles(files, mount.MountPath, v.Projected.Sources, configMaps)
			}
		}
	}
	for path, content := range files {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
			return err
		}
	}
	return nil
}

func addProjectedFiles(files map[string]string, dir string, sources []core.VolumeProjection, configMaps map[string]*core.ConfigMap) {
	for _, source := range sources {
		switch {
		case source.Secret != nil:
			for _, item := range source.Secret.Items {
				files[dir+"/"+item.Path] = secretValue(source.Secret.Name, item.Key)
			}
		case source.ConfigMap != nil && configMaps[source.ConfigMap.Name] != nil:
			for name, content := range configMaps[source.ConfigMap.Name].Data {
				files[dir+"/"+name] = content
			}
		}
	}
}

func secretValue(name, key string) string {
	sum := sha256.Sum256([]byte(name + "/" + key))
	return base64.StdEncoding.EncodeToString(sum[:])
}

// formatEnv returns a line NAME=VALUE for each variable. Like the kubelet, it expands $(NAME) only for
// earlier variables.
func formatEnv(env []core.EnvVar, podName, root string) string {
	fields := map[string]string{"metadata.name": podName, "status.podIP": "127.0.0.1", "spec.nodeName": strings.Repeat("machine.", 9) + "test"}
	var lines strings.Builder
	var earlier []string
	for _, v := range env {
		value := strings.NewReplacer(earlier...).Replace(v.Value)
		if v.ValueFrom != nil && v.ValueFrom.FieldRef != nil {
			value = fields[v.ValueFrom.FieldRef.FieldPath]
		}
		if strings.HasPrefix(value, "/") {
			value = root + value
		}
		earlier = append(earlier, "$("+v.Name+")", value)
		fmt.Fprintf(&lines, "%s=%s\n", v.Name, value)
	}
	return lines.String()
}
