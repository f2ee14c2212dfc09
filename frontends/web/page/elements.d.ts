// Types of elements.js, for the modules that are type-checked.

/** Strings and numbers become text nodes; they are never parsed as markup. */
export type Child = Node | string | number | false | null | undefined | Child[];
export type Properties = Record<string, string | number | boolean | undefined | ((event: Event) => unknown)>;

export function html(name: string, properties: Properties, ...children: Child[]): HTMLElement;
export function svg(name: string, properties: Properties, ...children: Child[]): SVGElement;
export function sure(question: string | HTMLElement, action: string): Promise<boolean>;
