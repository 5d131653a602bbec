// Command dense reports hard-to-read forms of Go in the lines that are new or changed since a commit:
//
//	go run ./test/tools/dense COMMIT [PATHSPEC...]
//
// It looks at tracked files, including their uncommitted changes. With Git's empty tree for COMMIT, it checks whole files.
// CONTRIBUTING.md lists the forms.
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
	if len(os.Args) < 2 {
		log.Fatal("usage: dense COMMIT [PATHSPEC...]")
	}
	commit, paths := os.Args[1], os.Args[2:]
	if len(paths) == 0 {
		paths = []string{"*.go"}
	}

	git := exec.Command("git", "diff", "--no-ext-diff", "--no-color", "--no-prefix", "--find-renames", "--unified=0", commit, "--")
	git.Args = append(git.Args, paths...)
	git.Stderr = os.Stderr
	diff, err := git.Output()
	if err != nil {
		log.Fatal("git diff: ", err)
	}

	changed, failed := changedLines(string(diff)), false
	for _, name := range slices.Sorted(maps.Keys(changed)) {
		source, err := os.ReadFile(name)
		if err != nil {
			log.Fatal(err)
		}
		messages, err := checkFile(name, source, changed[name])
		if err != nil {
			log.Fatal(err)
		}
		for _, message := range messages {
			fmt.Println(message)
			failed = true
		}
	}
	if failed {
		os.Exit(1)
	}
}

// checkFile returns a message for each finding in the changed lines of a file.
func checkFile(name string, source []byte, changed map[int]bool) (messages []string, _ error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil || ast.IsGenerated(file) {
		return nil, err
	}

	for _, f := range findDenseForms(file) {
		if at := files.Position(f.node.Pos()); changed[at.Line] {
			messages = append(messages, fmt.Sprintf("%s: %s", at, f.remedy))
		}
	}
	for _, line := range findLongLines(source) {
		if changed[line] {
			const format = "%s:%d: the line is wider than %d columns: wrap it, or put its string on a line of its own"
			messages = append(messages, fmt.Sprintf(format, name, line, maxColumns))
		}
	}
	return messages, nil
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
