//go:build linux

// Toolbox is the program in the images that test container runtimes. Its arguments are a
// script, as in package fake. It has these additional steps for real containers:
//
//	env=NAME       prints a variable
//	cat, line      copies all of standard input, or one line
//	size           prints the terminal's size when it is not 0x0 (size=WxH: and not WxH)
//	file=PATH      prints a file
//	write=PATH     writes a file, or prints the error
//	link=PATH      prints the target of a link, such as /proc/self/ns/net
//	fork=N         starts N children that keep running
//	workers=N,B    starts N children, and waits until each uses B bytes of memory
//	exhaust=N      starts up to N paused children, until its limit of processes is reached
//	flood=N        prints N numbered lines
//	hostname       prints the host name
//	long=N         prints one line of N bytes
//	zombies=N      starts N children that exit and does not wait for them
//	orphans=N      starts N children that each leave a process in a new session
//	fill=N         writes N bytes to a file
//	inotify=N      opens N inotify instances, or prints the error
//	id             prints its user and group: 0:0
//	rights         prints effective and ambient capabilities, no-new-privileges and seccomp
//	open=PATH      opens a device, or prints the error
//	use=M,N        uses M thousandths of a core and N bytes of memory from now on
//	oom-child      a child process runs out of memory
package main

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

func main() {
	for _, step := range os.Args[1:] {
		verb, value, _ := strings.Cut(step, "=")
		if do, ok := steps[verb]; ok {
			do(value)
			continue
		}

		fmt.Fprintln(os.Stderr, "toolbox: no step", verb)
		os.Exit(2)
	}
}

// steps has the function of each step. "listen" and "deaf" do nothing here. They exist so that the scripts of package
// fake also run, where they decide whether a simulated container answers probes.
var steps = map[string]func(value string){
	"print":       func(v string) { fmt.Println(v) },
	"warn":        func(v string) { fmt.Fprintln(os.Stderr, v) },
	"listen":      func(string) {},
	"deaf":        func(string) {},
	"wait":        func(v string) { time.Sleep(duration(v)) },
	"exit":        func(v string) { os.Exit(number(v)) },
	"forever":     func(string) { forever() },
	"ignore-term": func(string) { signal.Ignore(syscall.SIGTERM) },
	"on-term":     onTerm,
	"oom":         func(string) { oom() },
	"env":         func(v string) { fmt.Println(os.Getenv(v)) },
	"cat":         func(string) { _, _ = io.Copy(os.Stdout, os.Stdin) },
	"line":        line,
	"size":        size,
	"file":        file,
	"write":       func(v string) { report(os.WriteFile(v, []byte("x"), 0o600)) },
	"link":        link,
	"fork":        fork,
	"workers":     startWorkers,
	"exhaust":     exhaustPIDs,
	"flood":       flood,
	"id":          func(string) { fmt.Printf("%d:%d\n", os.Getuid(), os.Getgid()) },
	"rights":      func(string) { rights() },
	"open":        open,
	"use":         use,
	"oom-child":   func(string) { _ = exec.Command(os.Args[0], "oom").Run() },
	"long":        func(v string) { fmt.Println(strings.Repeat("x", number(v))) },
	"zombies":     zombies,
	"orphans":     orphans,
	"fill":        func(v string) { report(os.WriteFile("/filled", make([]byte, number(v)), 0o600)) },
	"inotify":     inotify,
	"hostname":    hostname,
}

// held keeps the memory of use reachable, so that it is not freed.
var held []byte

func use(v string) {
	milli, bytes, _ := strings.Cut(v, ",")

	held = make([]byte, number(bytes))
	for i := 0; i < len(held); i += 4096 { // the kernel allocates a page only when it is written
		held[i] = 1
	}

	const period = 10 * time.Millisecond
	busy := time.Duration(number(milli)) * period / 1000
	go func() {
		for {
			for start := time.Now(); time.Since(start) < busy; {
			}

			time.Sleep(period - busy)
		}
	}()
}

func number(v string) int {
	n, err := strconv.Atoi(v)
	report(err)

	return n
}

func duration(v string) time.Duration {
	d, err := time.ParseDuration(v)
	report(err)

	return d
}

func report(err error) {
	if err != nil {
		fmt.Println(err)
	}
}

// forever blocks. An empty select would end the program, because Go reports a deadlock.
func forever() {
	for {
		time.Sleep(time.Hour)
	}
}

func onTerm(v string) {
	code, takes, _ := strings.Cut(v, ",")
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGTERM)
	go func() {
		<-c

		if takes != "" {
			time.Sleep(duration(takes))
		}

		fmt.Println("bye")
		os.Exit(number(code))
	}()
}

func oom() {
	var all [][]byte
	for {
		b := make([]byte, 1<<20)
		for i := 0; i < len(b); i += 4096 {
			b[i] = 1
		}

		all = append(all, b)
		runtime.KeepAlive(all)
	}
}

func hostname(string) {
	name, err := os.Hostname()
	report(err)
	fmt.Println(name)
}

func line(string) {
	text, _ := bufio.NewReader(os.Stdin).ReadString('\n')
	fmt.Print(text)
}

// size waits for a terminal size other than the given one.
func size(not string) {
	for {
		ws, err := unix.IoctlGetWinsize(0, unix.TIOCGWINSZ)
		if err != nil {
			report(err)
			return
		}

		if s := fmt.Sprintf("%dx%d", ws.Col, ws.Row); s != "0x0" && s != not {
			fmt.Println(s)
			return
		}

		time.Sleep(5 * time.Millisecond)
	}
}

func file(v string) {
	b, err := os.ReadFile(v)
	report(err)
	fmt.Print(string(b))
}

func link(v string) {
	to, err := os.Readlink(v)
	report(err)
	fmt.Println(to)
}

func fork(v string) {
	for range number(v) {
		c := exec.Command(os.Args[0], "forever")
		if err := c.Start(); err != nil {
			fmt.Println(err)
			return
		}
	}
}

// startWorkers starts a number of children, and waits until each uses a number of bytes, as in 4,1048576.
func startWorkers(v string) {
	count, bytes, _ := strings.Cut(v, ",")

	for range number(count) {
		c := exec.Command(os.Args[0], "use=0,"+bytes, "print=started", "forever")
		out, err := c.StdoutPipe()
		report(err)
		report(c.Start())

		_, err = bufio.NewReader(out).ReadString('\n')
		report(err)
	}
}

// exhaustPIDs starts children until the kernel refuses one. It pauses each of them, because a Go program that
// cannot create a thread crashes, and then frees its other threads at a random time.
func exhaustPIDs(v string) {
	reserveThreads()

	for range number(v) {
		c := exec.Command(os.Args[0], "forever")
		if err := c.Start(); err != nil {
			fmt.Println(err)
			return
		}

		report(c.Process.Signal(syscall.SIGSTOP))
	}
}

// reserveThreads leaves the Go runtime with idle threads, so that it needs no new one later.
func reserveThreads() {
	const threads = 6

	var locked, unlocked sync.WaitGroup
	locked.Add(threads)

	for range threads {
		unlocked.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()

			locked.Done()
			locked.Wait()
		})
	}

	unlocked.Wait()
}

func flood(v string) {
	out := bufio.NewWriter(os.Stdout)
	defer out.Flush()

	for i := range number(v) {
		fmt.Fprintln(out, "line", i)
	}
}

func open(v string) {
	f, err := os.OpenFile(v, os.O_RDWR, 0)
	report(err)
	f.Close()
}

func rights() {
	b, err := os.ReadFile("/proc/self/status")
	report(err)

	var out []string
	for _, key := range []string{"CapEff:", "CapAmb:", "NoNewPrivs:", "Seccomp:"} {
		for line := range strings.Lines(string(b)) {
			if v, ok := strings.CutPrefix(line, key); ok {
				out = append(out, cmp.Or(strings.TrimLeft(strings.TrimSpace(v), "0"), "0"))
			}
		}
	}

	fmt.Println(strings.Join(out, " "))
}

func zombies(v string) {
	for range number(v) {
		_ = exec.Command(os.Args[0], "exit=0").Start()
	}
}

func orphans(v string) {
	for range number(v) {
		c := exec.Command(os.Args[0], "fork=1")
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		report(c.Run())
	}
}

func inotify(v string) {
	for range number(v) {
		if _, err := unix.InotifyInit1(0); err != nil {
			fmt.Println(err)
			return
		}
	}
}
