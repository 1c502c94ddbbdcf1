// Writes a page with an answer of the database into the volume that the web server serves.
import { SQL } from "bun";

const sql = new SQL({
  hostname: process.env.DB_HOST,
  username: "postgres",
  password: process.env.DB_PASSWORD,
});

process.on("SIGTERM", () => process.exit());

while (true) {
  try {
    const [row] = await sql`SELECT 6 * 7 AS orders`;
    await Bun.write("index.html", `${row.orders} orders`);
  } catch (error) {
    console.error(error.message);
  }

  await Bun.sleep(1000);
}
