// Command dense reports hard-to-read forms of Go in the lines that are new or changed since a commit:
//
//	go run ./test/tools/dense COMMIT
//
// It looks at tracked files, including their uncommitted changes. CONTRIBUTING.md lists the forms.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("dense: ")
	if len(os.Args) != 2 {
		log.Fatal("usage: dense COMMIT")
	}
	git := exec.Command("git", "diff", "--no-ext-diff", "--no-color", "--no-prefix", "--find-renames", "--unified=0", os.Args[1], "--", "*.go")
	git.Stderr = os.Stderr
	diff, err := git.Output()
	if err != nil {
		log.Fatal("git diff: ", err)
	}
	changed, failed := changedLines(string(diff)), false
	for _, name := range slices.Sorted(maps.Keys(changed)) {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			log.Fatal(err)
		}
		if ast.IsGenerated(file) {
			continue
		}
		for _, f := range findDenseForms(file) {
			if at := files.Position(f.node.Pos()); changed[name][at.Line] {
				fmt.Printf("%s: %s\n", at, f.remedy)
				failed = true
			}
		}
	}
	if failed {
		os.Exit(1)
	}
}

// changedLines returns the numbers of the added lines in a diff without context, by file.
func changedLines(diff string) map[string]map[int]bool {
	changed := map[string]map[int]bool{}
	var file string
	for line := range strings.Lines(diff) {
		if name, isHeader := strings.CutPrefix(line, "+++ "); isHeader {
			file = strings.TrimSpace(name)
		}
		if !strings.HasPrefix(line, "@@ ") {
			continue
		}
		// The header of a hunk is "@@ -FIRST,COUNT +FIRST,COUNT @@". A count of 1 is omitted.
		firstText, countText, hasCount := strings.Cut(strings.Fields(line)[2], ",")
		first, _ := strconv.Atoi(firstText)
		count := 1
		if hasCount {
			count, _ = strconv.Atoi(countText)
		}
		for i := range count {
			if changed[file] == nil {
				changed[file] = map[int]bool{}
			}
			changed[file][first+i] = true
		}
	}
	return changed
}
