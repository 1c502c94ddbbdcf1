export function render() {
  const button = document.body.appendChild(document.createElement("button"));
  button.textContent = `Pay ${RELEASE}`;
  button.onclick = () => import("./checkout.js").then((checkout) => checkout.pay());
}
