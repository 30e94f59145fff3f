// All CNI plugins in one program, which runs the plugin that it is named after. The plugins share most of their code.
package main

import (
	"fmt"
	"os"
	"path/filepath"
)

// plugins maps each plugin's name to its main function. overlay.sh generates the code that fills the map.
var plugins = map[string]func(){}

func main() {
	name := filepath.Base(os.Args[0])
	run, found := plugins[name]
	if !found {
		fmt.Fprintf(os.Stderr, "this program has no CNI plugin named %q; do not rename a plugin's file\n", name)
		os.Exit(1)
	}
	run()
}
