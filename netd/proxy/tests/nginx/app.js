// Describes each request, as app.py does.
require("http")
  .createServer((request, response) => {
    let length = 0;
    request.on("data", (part) => (length += part.length));
    request.on("end", () => response.end(`${request.method} ${request.url} ${length} ${request.headers["x-a"] ?? ""}`));
  })
  .listen(Number(process.argv[2]), "127.0.0.1");
