package api

// BasicMirror lets a fake implement only some methods of fullMirror.
type BasicMirror = basicMirror
