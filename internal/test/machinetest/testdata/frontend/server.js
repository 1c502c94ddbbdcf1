// The server of a single-page app, with Socket.IO. It bundles the app when it starts, in place of an image for each
// release. Every chunk contains the number of the release, and so has another hash in each.
const esbuild = require("esbuild");
const http = require("http");
const { Server } = require("socket.io");

const release = process.env.RELEASE;

esbuild
  .build({
    entryPoints: ["/srv/main.js"],
    bundle: true,
    splitting: true,
    minify: true,
    format: "esm",
    entryNames: "[name]-[hash]",
    outdir: "/assets",
    write: false,
    define: { RELEASE: JSON.stringify(release) },
  })
  .then(({ outputFiles }) => {
    const main = outputFiles.find((file) => file.path.startsWith("/assets/main-"));
    const index = `<!doctype html><link rel="icon" href="data:,"><script type="module" src="${main.path}"></script>`;

    const server = http.createServer((request, response) => {
      const asset = outputFiles.find((file) => file.path === request.url);
      response.setHeader("Content-Type", asset ? "text/javascript" : "text/html");
      response.end(asset ? asset.text : index);
    });

    new Server(server).on("connection", (socket) => socket.on("release", (answer) => answer(release)));
    server.listen(3000);
  });
