import { notFound, redirect } from "next/navigation";
import { askTagged, show } from "../../source.js";

export default async function Page() {
  const value = await askTagged("status");
  if (value.endsWith("~1")) notFound();
  if (value.endsWith("~2")) redirect(`/${value}`);
  return show(value);
}
