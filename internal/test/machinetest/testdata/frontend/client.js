// Connects to each URL on standard input with Socket.IO's defaults: long polling, then an upgrade to WebSocket.
// Prints one line for each: "ok" and the release of the server, or why the first attempt has failed.
const { io } = require("socket.io-client");
const readline = require("readline");

readline.createInterface({ input: process.stdin }).on("line", async (url) => {
  const socket = io(url, { forceNew: true });
  const engine = socket.io.engine;

  const result = await new Promise((resolve) => {
    socket.on("connect_error", (error) => resolve(`connect: ${error.message} ${error.description}`));
    socket.on("disconnect", (reason) => resolve(`disconnect: ${reason}`));
    engine.on("close", (reason, error) => resolve(`close: ${reason}: ${error?.message} ${error?.description}`));
    engine.on("upgradeError", (error) => resolve(`upgrade: ${error.message}`));
    engine.on("upgrade", () => socket.emit("release", (release) => resolve(`ok ${release}`)));
    setTimeout(resolve, 60000, "timeout").unref();
  });

  socket.close();
  console.log(result);
});
